"""The init container: writes the settings that differ by pod, and frees the volume of a removed node.

A volume is emptied only if its node marked it when it left the cluster. `empty_if_removed` checks that.
"""

from __future__ import annotations

import json
import os
import ssl
import sys
from collections.abc import Mapping
from pathlib import Path
from urllib.request import HTTPSHandler, ProxyHandler, Request, build_opener

from plait.config.removed_marker import empty_if_removed
from plait.wire.addresses import join_address

ACCOUNT = Path("/run/plait/account")
API_TIMEOUT_S = 30


def prepare(data: Path, config: Path, variables: Mapping[str, str]) -> None:
    if empty_if_removed(data):
        print("emptied the volume of a node that was removed; this pod joins as a new node")
    settings = {}
    pod = variables["POD_NAME"]
    if addresses := variables.get("KAFKA_ADDRESSES", "").split():
        _, _, pod_number = pod.rpartition("-")  # a StatefulSet names its pods plait-0, plait-1, ...
        ordinal = int(pod_number)
        if ordinal >= len(addresses):
            sys.exit(f"kafkaExternal.addresses has no address for {pod}; add one")
        settings["advertise_kafka"] = addresses[ordinal]
    if label := variables.get("ZONE_LABEL"):
        zone = _node_labels(variables).get(label)
        if not zone:
            sys.exit(f"node {variables['NODE_NAME']} has no label {label}; add it, or change zones.label")
        settings["rack"] = zone
    config.write_text("".join(f"{name} = {json.dumps(value)}\n" for name, value in settings.items()))


def _node_labels(variables: Mapping[str, str]) -> dict[str, str]:
    api = join_address(variables["KUBERNETES_SERVICE_HOST"], int(variables["KUBERNETES_SERVICE_PORT"]))
    login = {"Authorization": f"Bearer {(ACCOUNT / 'token').read_text()}"}
    tls = ssl.create_default_context(cafile=ACCOUNT / "ca.crt")
    tls.verify_flags &= ~ssl.VERIFY_X509_STRICT  # the CAs of older clusters have no key identifier
    request = Request(f"https://{api}/api/v1/nodes/{variables['NODE_NAME']}", headers=login)
    with build_opener(ProxyHandler({}), HTTPSHandler(context=tls)).open(request, timeout=API_TIMEOUT_S) as answer:
        return dict(json.load(answer)["metadata"]["labels"])


if __name__ == "__main__":
    prepare(Path(sys.argv[1]), Path(sys.argv[2]), os.environ)
