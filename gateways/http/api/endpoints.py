"""The API's routes. The router and the OpenAPI description both come from this table."""

from __future__ import annotations

from functools import partial
from typing import Any

from cluster.policies.policy import Policy
from gateways.http.api import (
    accounts,
    actions,
    archive,
    browse,
    charts,
    connections,
    destinations,
    groups,
    jobs,
    losses,
    offset_reset,
    resources,
    responses,
    routing,
)
from gateways.http.api.call import Endpoint, Params, Routes
from gateways.http.api.destinations import Configured
from gateways.http.api.listing import ListQuery
from gateways.http.api.responses import Empty, Paused, Points, Purged, page
from node.advice import Advice
from node.broker.admin.losses import Loss, PurgeLoss
from node.broker.admin.previews import Preview
from node.broker.audit import AuditEntry
from node.broker.exchanges.admin import ListedExchange
from node.broker.overview.results import ConnectionInfo
from node.broker.quotas.admin import QuotaInfo
from node.broker.results import ClusterStatus
from plait.wire.backup.restores import ArchivedNames, NamesQuery, RestoreJob, RestoreRequest

QUEUE = "queues/{queue}"
TOPIC = "topics/{topic}"
SUBSCRIPTION = f"{TOPIC}/subscriptions/{{subscription}}"
MESSAGE = "messages/{partition}/{offset}"
_HISTORY = "Get the figures of the last 30 minutes"
_LOSS = "Show what the deletion would lose"
_PURGE_LOSS = "Show what a purge would lose"

_Row = tuple[Any, ...]
"""One operation: (method, path, handler, summary, response type), then the type of its query or body, if any.

The plain `Params` has no fields, so it stands for an empty body.
"""


# fmt: off
def _destination_rows(kind: str, path: str, new: type, changed: type) -> list[_Row]:
    """Return the operations that queues and topics share.

    `new` is the type of the request body that creates one, and `changed` of the body that changes its settings.
    """
    return [
        ("GET", f"{kind}s", partial(resources.destinations, kind=kind), f"List {kind}s",
         page(responses.Destination), ListQuery),
        ("POST", f"{kind}s", partial(destinations.create, kind=kind),
         f"Create a {kind}, unless an equal one exists", Configured, new),
        ("GET", path, partial(resources.destination, kind=kind), f"Describe a {kind}",
         responses.DestinationDetail),
        ("PATCH", path, partial(destinations.change, kind=kind), "Change settings", Configured, changed),
        ("POST", f"{path}/preview", partial(destinations.preview, kind=kind),
         "Show what a change of settings would remove", Preview, changed),
        ("DELETE", path, partial(destinations.delete, kind=kind), f"Delete a {kind} and its messages", Empty),
        ("GET", f"{path}/deletion-preview", partial(losses.of_destination, kind=kind), _LOSS, Loss),
        ("GET", f"{path}/history", partial(charts.destination, kind=kind), _HISTORY, Points),
        ("GET", f"{path}/bindings", partial(routing.bindings_to, kind=kind),
         f"List the bindings to a {kind}", routing.Bindings),
        ("POST", f"{path}/messages", partial(actions.publish, kind=kind), "Publish a message",
         responses.Published, actions.Publish),
    ]


def _backlog_rows(path: str, message: object) -> list[_Row]:
    """Return the operations that queues and subscriptions share. `message` is the handler for one message."""
    return [
        ("GET", f"{path}/messages", browse.peek, "Browse messages", responses.Messages, browse.QueueQuery),
        ("GET", f"{path}/{MESSAGE}", message, "Get a message and its history", responses.Trace),
        ("GET", f"{path}/pending", browse.pending, "List leased offsets", responses.Leases, browse.PageQuery),
        ("GET", f"{path}/consumers", connections.consumers, "List consumers", page(responses.Consumer),
         ListQuery),
    ]


_TABLE: list[_Row] = [
    ("GET", "overview", resources.overview, "Get the totals", responses.Totals),
    ("GET", "overview/history", charts.overview, _HISTORY, Points),
    ("GET", "nodes", resources.nodes, "Get the status of all nodes", ClusterStatus),
    ("GET", "advice", resources.advice, "List what needs an operator's attention", responses.Advised),
    ("GET", "denied", resources.denied, "List what the user may not do", responses.Denied),
    ("GET", "archive", archive.describe, "Describe the archive and its restores", archive.Archive),
    ("GET", "archive/names", archive.names, "List a checkpoint's queues and topics", ArchivedNames, NamesQuery),
    ("POST", "archive/restores", archive.restore, "Start to restore a queue or topic", RestoreJob, RestoreRequest),
    ("POST", "archive/resume-expiry", archive.resume_expiry, "Resume expiry, if a restore has paused it", Empty,
     archive.ResumeExpiry),
    ("GET", "connections", connections.search, "List client connections", page(ConnectionInfo), ListQuery),
    ("POST", "connections/close", connections.close, "Close a connection", Empty, connections.CloseConnection),
    *_destination_rows("queue", QUEUE, destinations.CreateQueue, destinations.ChangeQueue),
    *_destination_rows("topic", TOPIC, destinations.CreateTopic, destinations.ChangeTopic),
    *_backlog_rows(QUEUE, browse.queue_message),
    *_backlog_rows(SUBSCRIPTION, browse.subscription_message),
    ("POST", f"{QUEUE}/pause", partial(actions.set_paused, paused=True), "Pause deliveries", Paused, Params),
    ("POST", f"{QUEUE}/resume", partial(actions.set_paused, paused=False), "Resume deliveries", Paused, Params),
    ("POST", f"{QUEUE}/purge", actions.purge, "Delete the waiting messages", responses.PurgedQueue, actions.Purge),
    ("GET", f"{QUEUE}/purge-preview", losses.of_purge, _PURGE_LOSS, PurgeLoss, losses.PurgeQuery),
    ("GET", f"{QUEUE}/undo-outlook", losses.undo_outlook, "Say whether a purge could be undone", Advice),
    ("GET", f"{QUEUE}/redrive", partial(actions.redrive_progress, stop=False), "Get the progress of a redrive",
     responses.Redrive),
    ("POST", f"{QUEUE}/redrive", actions.redrive, "Move dead letters back", responses.Redrive, actions.Redrive),
    ("DELETE", f"{QUEUE}/redrive", partial(actions.redrive_progress, stop=True), "Stop a redrive",
     responses.Redrive),
    ("GET", f"{QUEUE}/jobs", jobs.page, "List jobs", responses.Jobs, jobs.JobQuery),
    ("GET", "jobs/{job}", jobs.describe, "Describe a job, or a message of a queue", responses.JobDetail),
    ("POST", "jobs/{job}/cancel", partial(jobs.change, action="cancel"), "Cancel a job or message",
     responses.ChangedJob, Params),
    ("POST", "jobs/{job}/retry", partial(jobs.change, action="retry"), "Retry a job or message",
     responses.ChangedJob, Params),
    ("GET", f"{TOPIC}/messages", browse.read_topic, "Browse messages", responses.Records, browse.TopicQuery),
    ("GET", f"{TOPIC}/{MESSAGE}", browse.topic_message, "Get a message", responses.OneRecord),
    ("GET", "subscriptions", resources.subscriptions, "List subscriptions", page(responses.Subscription),
     ListQuery),
    ("POST", f"{TOPIC}/subscriptions", destinations.create_subscription, "Create a shared subscription",
     Configured, destinations.CreateSubscription),
    ("GET", SUBSCRIPTION, resources.subscription, "Describe a subscription", responses.SubscriptionDetail,
     resources.SubscriptionQuery),
    ("PATCH", SUBSCRIPTION, destinations.change_subscription, "Change settings", Configured,
     destinations.ChangeSubscription),
    ("DELETE", SUBSCRIPTION, destinations.delete_subscription, "Delete a subscription", Empty,
     destinations.DeleteSubscription),
    ("GET", f"{SUBSCRIPTION}/deletion-preview", losses.of_subscription, _LOSS, Loss,
     destinations.DeleteSubscription),
    ("GET", f"{SUBSCRIPTION}/purge-preview", losses.of_subscription_purge, _PURGE_LOSS, Loss),
    ("GET", f"{SUBSCRIPTION}/history", charts.subscription, _HISTORY, Points, resources.SubscriptionQuery),
    ("POST", f"{SUBSCRIPTION}/pause", partial(destinations.pause_subscription, paused=True), "Pause deliveries",
     Paused, Params),
    ("POST", f"{SUBSCRIPTION}/resume", partial(destinations.pause_subscription, paused=False),
     "Resume deliveries", Paused, Params),
    ("POST", f"{SUBSCRIPTION}/purge", destinations.purge_subscription,
     "Skip the backlog, including leased messages", Purged, Params),
    ("GET", "groups", groups.search, "List consumer groups", page(responses.Group), ListQuery),
    ("GET", "groups/{group}", groups.describe, "Describe a consumer group", responses.GroupDetail),
    ("DELETE", "groups/{group}", groups.delete, "Delete a group without members, and its offsets", Empty),
    ("GET", "groups/{group}/history", charts.group, _HISTORY, Points),
    ("POST", "groups/{group}/reset-offsets", offset_reset.reset, "Reset the offsets of a group without members",
     offset_reset.OffsetChanges, offset_reset.ResetOffsets),
    ("GET", "exchanges", resources.exchanges, "List exchanges", page(ListedExchange), resources.ExchangeQuery),
    ("POST", "exchanges", routing.create_exchange, "Create an exchange, unless an equal one exists", Empty,
     routing.CreateExchange),
    ("GET", "exchanges/{exchange}", resources.exchange, "Describe an exchange", responses.ExchangeDetail),
    ("DELETE", "exchanges/{exchange}", routing.delete_exchange, "Delete an exchange and its bindings", Empty),
    ("GET", "exchanges/{exchange}/deletion-preview", losses.of_exchange, _LOSS, Loss),
    ("POST", "exchanges/{exchange}/messages", actions.publish_to_exchange, "Publish a message", responses.Routed,
     actions.PublishToExchange),
    ("POST", "bindings", routing.bind, "Add a binding, unless it exists", Empty, routing.Binding),
    ("POST", "bindings/delete", routing.unbind, "Remove a binding, if it exists", Empty, routing.Binding),
    ("POST", "bindings/deletion-preview", losses.of_binding, _LOSS, Loss, routing.Binding),
    ("GET", "policies", routing.policies, "List policies", page(Policy), ListQuery),
    ("POST", "policies", routing.set_policy, "Create or replace a policy", Empty, routing.SetPolicy),
    ("DELETE", "policies/{policy}", routing.delete_policy, "Delete a policy", Empty, routing.PolicyKind),
    ("POST", "policy-preview", routing.preview_policy, "Show what a policy would change and remove", Preview,
     routing.SetPolicy),
    ("GET", "policies/{policy}/deletion-preview", routing.preview_deletion,
     "Show what deleting a policy would change and remove", Preview, routing.PolicyKind),
    ("GET", "users", accounts.users, "List users", page(responses.User), ListQuery),
    ("POST", "users", accounts.create_user, "Create a user", Empty, accounts.CreateUser),
    ("GET", "users/{user}", accounts.user, "Describe a user", responses.User),
    ("PATCH", "users/{user}", accounts.change_user, "Change a user", Empty, accounts.ChangeUser),
    ("DELETE", "users/{user}", accounts.delete_user, "Delete a user and close its connections", Empty),
    ("POST", "users/{user}/disconnect", accounts.disconnect, "Close a user's connections", Empty),
    ("PUT", "users/{user}/permissions", accounts.set_permissions, "Replace the permissions in one namespace",
     responses.Changed, accounts.SetPermissions),
    ("GET", "audit", accounts.audit, "List recent changes and refusals", page(AuditEntry), ListQuery),
    ("GET", "quotas", accounts.quotas, "List quotas and their use", page(QuotaInfo), ListQuery),
    ("PATCH", "quotas", accounts.set_quotas, "Set quotas, or remove them with null", Empty, accounts.SetQuotas),
]
# fmt: on

ROUTES: Routes = {}  # ROUTES[path][method] is the endpoint
for _method, _path, *_endpoint in _TABLE:
    ROUTES.setdefault(_path, {})[_method] = Endpoint(*_endpoint)
