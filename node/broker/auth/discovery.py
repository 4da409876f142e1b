"""Finds and downloads an issuer's key set (OpenID Connect Discovery)."""

from __future__ import annotations

import msgspec
import trio

from cluster.auth.issuers import Issuer
from plait.wire.errors import BadRequest
from replication.runtime.environment import Download

FETCH_S = 8
DISCOVERY_PATH = "/.well-known/openid-configuration"
KUBERNETES_KEYS_PATH = "/openid/v1/jwks"


class _Discovery(msgspec.Struct):
    issuer: str
    jwks_uri: str


async def download_key_set(issuer: Issuer, from_web: Download, from_kubernetes: Download) -> bytes:
    """Return the issuer's JSON Web Key Set. Raises BadRequest.

    For Kubernetes, neither the issuer's URL nor its `jwks_uri` is contacted. Pods often cannot reach those hosts,
    and the pod's token is only for the API server.
    """
    download = from_kubernetes if issuer.kubernetes else from_web
    location = DISCOVERY_PATH if issuer.kubernetes else issuer.url.removesuffix("/") + DISCOVERY_PATH
    try:
        with trio.move_on_after(FETCH_S):
            discovery = msgspec.json.decode(await download(location), type=_Discovery)
            if not issuer.issues(discovery.issuer):
                raise BadRequest(f"the provider's tokens name it {discovery.issuer!r:.300}; use that URL")
            location = KUBERNETES_KEYS_PATH if issuer.kubernetes else discovery.jwks_uri
            return await download(location)
        raise OSError(f"no response came within {FETCH_S} s")
    except (OSError, ValueError, RecursionError, msgspec.MsgspecError) as error:
        fix = "check the pod's service account" if issuer.kubernetes else "check the URL"
        raise BadRequest(f"cannot read {location!r:.300}: {error}; {fix}, or give the keys") from None
