"""The types of the HTTP API's responses, from which its OpenAPI description is generated.

Handlers assemble most responses from the broker's result types. So `_variant` and `_merged` derive the response
types from those, by adding and removing fields. A field whose default is UNSET may be missing from a response.
"""

from __future__ import annotations

from typing import Any, Generic, Literal, TypeVar

from msgspec import UNSET, Struct, UnsetType, defstruct
from msgspec.structs import fields

from gateways.http.api.call import Json
from node.advice import Advice
from node.broker import results
from node.broker.auth.permissions import UserPermissions
from node.broker.exchanges.admin import BindingInfo, ExchangeInfo
from node.broker.overview import results as overview
from plait.browsing.jobs import OMITTED_FIELDS
from plait.wire.jobs import Effect, JobReport

T = TypeVar("T")


def _variant(name: str, base: Any, without: tuple[str, ...] = (), **more: Any) -> Any:
    """Return a struct type with the fields of `base`, minus those in `without`, plus `more` (name=type).

    Defaults other than UNSET are dropped, which makes those fields required: a response always has them.
    """
    kept: list[Any] = []
    for field in fields(base):
        if field.name in without or field.name in more:
            continue
        json_name = field.name.removesuffix("_")  # such as `from_`, which avoids a Python keyword
        if field.default is UNSET:
            kept.append((json_name, field.type, UNSET))
        else:
            kept.append((json_name, field.type))
    return defstruct(name, [*kept, *more.items()], kw_only=True, module=__name__)


class Empty(Struct):
    pass


class Error(Struct):
    error: str
    code: str | UnsetType = UNSET


class Page(Struct, Generic[T]):
    """If `complete` is false, items may be missing because a node did not report."""

    items: list[T]
    total: int
    offset: int
    limit: int
    time_ms: int
    complete: bool


class Session(Struct):
    """Without a login where one is required, only the first three fields are present."""

    login_required: bool
    user: str | None
    version: str
    administrator: bool | UnsetType = UNSET
    namespaces: list[str] | UnsetType = UNSET
    start_namespace: str | UnsetType = UNSET
    cluster_id: str | UnsetType = UNSET
    node: int | UnsetType = UNSET
    read_only: bool | UnsetType = UNSET
    exposure: str | UnsetType = UNSET
    token: str | UnsetType = UNSET


class Totals(Struct):
    """`backlog` is that of queues, and `lag` that of subscriptions. A total is null if a part is unknown."""

    time_ms: int
    missing_nodes: list[int]
    mismatched_groups: int
    queues: int
    topics: int
    subscriptions: int | None
    groups: int | None
    backlog: int | None
    lag: int | None
    stuck: int  # the items that have a warning
    published: int | None
    consumed: int | None
    acked: int | None
    leased: int | None
    consumers: int | None
    size_bytes: int | None
    dead_letters: int | None
    unavailable_partitions: int
    under_replicated_partitions: int


class Point(Struct):
    time_ms: int
    published: int | UnsetType | None = UNSET
    acked: int | UnsetType | None = UNSET
    backlog: int | UnsetType | None = UNSET
    leased: int | UnsetType | None = UNSET
    lag: int | UnsetType | None = UNSET


class Points(Struct):
    points: list[Point]


class Denied(Struct):
    """For each action that the user may not take, the reason."""

    denied: dict[str, str]


# The fields that the detail views of destinations, subscriptions and groups share.
_DETAIL: dict[str, Any] = {"denied": dict[str, str], "time_ms": int, "detail_error": Error | None}
Destination = _variant("Destination", overview.Destination, subscriptions_complete=bool)
DestinationDetail = _variant(
    "DestinationDetail",
    Destination,
    rights=list[str],
    settings=Json | None,
    setting_sources=dict[str, str] | None,
    partitions_detail=list[results.PartitionInfo] | None,
    tenants=list[results.TenantInfo] | None,
    dead_letter_missing=bool,
    discarded=dict[str, int] | None,
    **_DETAIL,
)
Subscription = _variant("TopicSubscription", overview.Subscription, topic=str)
SubscriptionDetail = _variant(
    "SubscriptionDetail", Subscription, rights=list[str], detail=results.SubscriptionInfo | None, **_DETAIL
)
Group = _variant("Group", overview.Group, without=("offsets",))
Member = _variant("Member", results.GroupMember, assignment=dict[str, list[int]])
GroupDetail = _variant("GroupDetail", overview.Group, members_detail=list[Member] | None, **_DETAIL)  # type: ignore[valid-type]  # built at run time
ExchangeDetail = _variant(
    "ExchangeDetail",
    ExchangeInfo,
    bindings=list[BindingInfo] | None,
    rights=list[str],
    denied=dict[str, str],
    unbind_denied=list[str],
)
User = _variant("User", UserPermissions)
Client = _variant("Client", overview.ConnectionInfo, without=("consumers",))
Consumer = _variant("Consumer", Client, prefetch=int | None, ids=list[str])


# Merged into other types, to name the connection that holds a leased message.
class Holder(Struct):
    connection: Client | UnsetType | None = UNSET  # type: ignore[valid-type]  # built at run time


class Published(Struct):
    partition: int
    offset: int


class Routed(Struct):
    """The number of copies that were stored."""

    routed: int


class Paused(Struct):
    """`paused` is the state in effect. If a policy overrides the request, a warning names it."""

    paused: bool
    warnings: list[str]


class Changed(Struct):
    warnings: list[str]


class Advised(Struct):
    advice: list[Advice]


class Purged(Struct):
    purged: int


class PurgedQueue(Purged):
    """To undo the purge, restore from the archive with `started_ms` as `at_ms`."""

    started_ms: int


class Bytes(Struct):
    encoding: Literal["text", "base64"]
    data: str
    size_bytes: int
    truncated: bool


class Header(Struct):
    name: str
    value: Bytes | None


class Field(Header):
    type: str | UnsetType = UNSET
    time_ms: int | UnsetType = UNSET


class Record(Struct):
    partition: int
    offset: int
    timestamp_ms: int
    key: Bytes | None
    value: Bytes | None
    headers: list[Header]  # as stored; `fields` and `properties` are decoded from the record
    fields: list[Field]
    properties: list[Field]
    headers_omitted: int | UnsetType = UNSET  # how many were cut from the end of a long list
    fields_omitted: int | UnsetType = UNSET
    properties_omitted: int | UnsetType = UNSET
    packed: bool | UnsetType = UNSET  # whether the value only encodes a Redis entry's fields
    error: str | UnsetType = UNSET


def _merged(name: str, *bases: Any) -> Any:
    """Return a struct type with the fields of all `bases`. If several have the same field, the last one wins."""
    by_name = {field.name: (field.name, field.type, field.default) for base in bases for field in fields(base)}
    return defstruct(name, [*by_name.values()], kw_only=True, module=__name__)


def _struct_with_list(name: str, field: str, item: Any, **more: Any) -> Any:
    """Return a struct type whose `field` is a list of `item`, and that also has the fields `more`."""
    list_field: dict[str, Any] = {field: list[item]}
    return _variant(name, Empty, **list_field, **more)


Message = _merged("Message", results.PeekedMessage, Record, Holder)
# The fields that every page of a scan through messages has.
_SCAN: dict[str, Any] = {
    "after": str | None,  # the cursor of the next page
    "scanned": int,  # the messages that this request looked at
    "remaining": int,  # the offsets left to scan
    "tail": str,  # the cursor from which to follow new messages
    "unavailable": list[int],  # the partitions that could not be read
}
Records = _struct_with_list("Records", "messages", Record, **_SCAN)
Messages = _struct_with_list("Messages", "messages", Message, **_SCAN)
OneRecord = _variant("OneRecord", Empty, message=Record)
_Event = _merged("Event", results.TraceEvent, Holder)
Trace = _variant("Trace", results.MessageTrace, message=Message | None, events=list[_Event])  # type: ignore[valid-type]  # built at run time
_Lease = _variant("LeasedRange", _merged("Lease", results.PendingRange, Holder), partition=int)
Leases = _struct_with_list("Leases", "ranges", _Lease, after=str | None, unavailable=list[int])
Redrive = _struct_with_list("Redrives", "partitions", _variant("RedriveProgress", results.RedriveProgress))
Job = _variant("Job", JobReport, without=OMITTED_FIELDS, id=str, queue=str)
Jobs = _struct_with_list("Jobs", "jobs", Job, after=str | None)
JobDetail = _variant("JobDetail", Job, arguments=Bytes | None, result=Bytes | None, denied=dict[str, str])
ChangedJob = _variant("ChangedJob", Job, effect=Effect, summary=str)


def page(item: Any) -> Any:
    return Page[item]
