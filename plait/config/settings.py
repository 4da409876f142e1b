"""Broker settings, loaded from flags, environment variables and a TOML file, in this order of precedence:

    flag --log-format json  >  variable PLAIT_LOG__FORMAT=json  >  file: [log] format = "json"  >  default

An unknown flag or key is an error that gives its source and the closest match. An unknown variable only causes a
warning, because other programs set variables too.
"""

from __future__ import annotations

import re
import textwrap
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Annotated, Any, Literal, get_args, get_origin, get_type_hints

import msgspec
from msgspec import Meta, Struct

from plait.common.text import decode_text
from plait.config.paths import expand_home
from plait.config.values import BOOLEANS, format_size, parse_seconds, parse_size
from plait.wire.addresses import PORT_MAX, split_address
from plait.wire.setting_limits import RECORD_BYTES_MAX

VARIABLE_PREFIX = "PLAIT_"
CONFIG_VARIABLE = VARIABLE_PREFIX + "CONFIG"
VARIABLES_OF_OTHERS = frozenset(
    {"CONFIG", "SERVER", "NAMESPACE", "PROFILE", "COMPILE", "TLS_CA", "TLS_CLIENT_CERT", "TLS_CLIENT_KEY"}
    | {"USER", "PASSWORD", "PASSWORD_FILE", "TOKEN", "TOKEN_FILE", "CONTEXT", "MIRROR_URL", "MIRROR_GATEWAY"}
    | {"OUTBOX_URL"}
)
"""PLAIT_* variables that are valid but are not broker settings."""
SERVICE_LINK = re.compile(
    r"PLAIT(_.*)?_(SERVICE_HOST|SERVICE_PORT(_.*)?|PORT|PORT_\d+_(TCP|UDP)(_.*)?)|PLAIT_ENV_.*"
)
"""Matches the variables that Kubernetes and Docker inject for a service named "plait". They are ignored."""

SCHEME = "plait://"
OFF = "off"
"""Address value that disables the HTTP listener."""
HTTP_ABOVE_NATIVE = 2
"""Offset of the default HTTP port from the native port."""

SHARDS_MAX = 64

NEVER_EMPTY = ("join", "initial", "rack", "sqs_region", "tls_client_auth", "tls_client_user", "peer_tls_mode")
"""The settings, besides paths, URLs and secrets, for which an empty value is refused."""

CHOICE_ALIASES = {"warn": "warning"}


class SettingsError(Exception):
    """A setting is unknown, malformed or out of range. The message names its source."""


class Log(Struct, frozen=True, forbid_unknown_fields=True):
    """Logging settings. The broker logs to stderr."""

    format: Annotated[
        Literal["console", "json"], Meta(description="Log format: readable text or one JSON object per line")
    ] = "console"
    level: Annotated[Literal["debug", "info", "warning", "error"], Meta(description="Minimum log level")] = "info"


class Storage(Struct, frozen=True, forbid_unknown_fields=True):
    """Write-ahead log and disk space settings."""

    wal_file_bytes: Annotated[
        int,
        Meta(
            ge=1 << 20,
            le=1 << 30,
            description="Size of each write-ahead log file; about three times this amount is kept in memory",
            extra={"unit": "bytes", "shape": "SIZE"},
        ),
    ] = 32 << 20
    min_free_bytes: Annotated[
        Annotated[int, Meta(ge=0)] | None,
        Meta(
            description="Free disk space below which this node refuses publishes",
            extra={"unit": "bytes", "shape": "SIZE", "default": "the cluster's min_free_bytes (256MiB)"},
        ),
    ] = None


class Settings(Struct, frozen=True, forbid_unknown_fields=True):
    """All settings of `plait serve`."""

    # In `extra`, "shape" is the value's placeholder in --help, and "default" describes the default there.
    native: Annotated[
        str,
        Meta(
            description="Listen address for native protocol clients; port 0 picks a free port",
            extra={"shape": "HOST:PORT"},
        ),
    ] = "127.0.0.1:4150"
    amqp: Annotated[
        str,
        Meta(
            description="Listen address for AMQP 0-9-1 (RabbitMQ) clients; port 0 picks a free port",
            extra={"shape": "HOST:PORT", "default": "off"},
        ),
    ] = ""
    kafka: Annotated[
        str,
        Meta(
            description="Listen address for Kafka clients; port 0 picks a free port",
            extra={"shape": "HOST:PORT", "default": "off"},
        ),
    ] = ""
    advertise_kafka: Annotated[
        str,
        Meta(
            description="Address that Kafka clients are told to connect to",
            extra={"shape": "HOST:PORT", "default": "the --kafka address"},
        ),
    ] = ""
    kafka_internal: Annotated[
        str,
        Meta(
            description="Second listen address for Kafka clients, on the network that the nodes share",
            extra={"shape": "HOST:PORT", "default": "off"},
        ),
    ] = ""
    kafka_auto_create_topics: Annotated[
        bool, Meta(description="Let Kafka clients create a missing topic by using it", extra={"shape": ""})
    ] = True
    kafka_default_partitions: Annotated[
        int,
        Meta(
            ge=1,
            le=1_024,
            description="Partitions of a topic that a Kafka client creates without a count",
            extra={"shape": "N"},
        ),
    ] = 1
    sqs: Annotated[
        str,
        Meta(
            description="Listen address for SQS and SNS clients; port 0 picks a free port",
            extra={"shape": "HOST:PORT", "default": "off"},
        ),
    ] = ""
    sqs_region: Annotated[
        str,
        Meta(
            pattern="^[a-z0-9-]{0,32}$",
            description="Keep AWS regions apart; queues and topics outside this one are named REGION/NAME",
            extra={"shape": "REGION", "default": "all regions share them"},
        ),
    ] = ""
    sqs_cooldowns: Annotated[
        bool,
        Meta(
            description="Like AWS, refuse to recreate an SQS queue, or to purge it again, for 60 seconds",
            extra={"shape": ""},
        ),
    ] = False
    redis: Annotated[
        str,
        Meta(
            description="Listen address for Redis clients; port 0 picks a free port",
            extra={"shape": "HOST:PORT", "default": "off"},
        ),
    ] = ""
    advertise_redis: Annotated[
        str,
        Meta(
            description="Address that Redis clients which use Sentinel are told to connect to",
            extra={"shape": "HOST:PORT", "default": "the --redis address"},
        ),
    ] = ""
    redis_sentinel_names: Annotated[
        str,
        Meta(description="Master names that Sentinel's clients may ask for", extra={"shape": "NAME,..."}),
    ] = "mymaster"
    rabbitmq_api: Annotated[
        str,
        Meta(
            description="Listen address for RabbitMQ's management HTTP API; port 0 picks a free port",
            extra={"shape": "HOST:PORT", "default": "off"},
        ),
    ] = ""
    all_protocols: Annotated[
        bool,
        Meta(description="Serve every protocol on its usual port, on the --native host", extra={"shape": ""}),
    ] = False
    data: Annotated[str, Meta(description="Data directory, created if missing", extra={"shape": "DIR"})] = (
        "./plait-data"
    )
    shards: Annotated[
        Annotated[int, Meta(ge=1, le=SHARDS_MAX)] | Literal["auto"],
        Meta(
            description="Broker processes on this host, each of which uses one core; auto starts one per core",
            extra={"shape": "N|auto"},
        ),
    ] = 1
    shard_port_offset: Annotated[
        int,
        Meta(
            ge=0,
            le=30_000,
            description=(
                "Shard K also listens on the native and Kafka ports + this + K, and on the peer port + twice "
                "this + K; 0 picks free ports"
            ),
        ),
    ] = 1_000
    ready_file: Annotated[
        str,
        Meta(
            description="JSON file to write with the bound addresses once the broker accepts clients",
            extra={"shape": "FILE"},
        ),
    ] = ""
    advertise_native: Annotated[
        str,
        Meta(
            description="Address advertised to clients; 0.0.0.0 and [::] are not advertised",
            extra={"shape": "HOST:PORT", "default": "the --native address"},
        ),
    ] = ""
    peer: Annotated[
        str,
        Meta(
            description="Listen address for other nodes",
            extra={"shape": "HOST:PORT", "default": "the --native port + 1"},
        ),
    ] = ""
    advertise_peer: Annotated[
        str,
        Meta(
            description="Address advertised to other nodes",
            extra={"shape": "HOST:PORT", "default": "the --peer address"},
        ),
    ] = ""
    join: Annotated[
        str,
        Meta(
            description=(
                "Peer addresses of a cluster to join when the data directory is empty; one reachable node "
                "is enough"
            ),
            extra={"shape": "HOST:PORT,..."},
        ),
    ] = ""
    initial: Annotated[
        str,
        Meta(
            description=(
                "Advertised peer addresses of all nodes that bootstrap a new cluster, identical on each. A "
                "node that is not listed joins them"
            ),
            extra={"shape": "HOST:PORT,..."},
        ),
    ] = ""
    coordinators: Annotated[
        Annotated[int, Meta(ge=1, le=64)] | None,
        Meta(
            description="Partitions that coordinate consumer groups and transactions; fixed at bootstrap",
            extra={"default": "the initial nodes times --shards, from 8 to 64"},
        ),
    ] = None
    name: Annotated[str, Meta(description="Node name", extra={"shape": "NAME", "default": "node-ID"})] = ""
    rack: Annotated[
        str,
        Meta(
            description="Rack or availability zone; a partition's replicas are spread across racks",
            extra={"shape": "NAME"},
        ),
    ] = ""
    dead_after_s: Annotated[
        Annotated[int, Meta(ge=1, le=7 * 86_400)] | None,
        Meta(
            description=(
                "Time without contact before a node is declared dead; overrides the cluster setting "
                "while this node is the cluster's metadata leader"
            ),
            extra={"unit": "seconds", "shape": "DURATION", "default": "the cluster's dead_after_s (300)"},
        ),
    ] = None
    http: Annotated[
        str,
        Meta(
            description='Listen address for the web console, HTTP API, health checks and metrics, or "off"',
            extra={"shape": "HOST:PORT", "default": "the --native port + 2"},
        ),
    ] = ""
    console: Annotated[
        Literal["auto", "on", "view", "off"],
        Meta(
            description="Serve the web console and HTTP API; auto means on loopback or with authentication, "
            "and view only reads"
        ),
    ] = "auto"
    http_hosts: Annotated[
        str,
        Meta(
            description="Host names by which browsers may reach this node, besides localhost and IP addresses",
            extra={"shape": "NAME,..."},
        ),
    ] = ""
    cluster_secret: Annotated[
        str,
        Meta(
            description=(
                "Shared secret that authenticates nodes, at least 16 characters. Prefer the file or the "
                "variable, because other local users can see flags"
            ),
            extra={"shape": "TEXT", "secret": True},
        ),
    ] = ""
    cluster_secret_file: Annotated[
        str, Meta(description="File with the cluster secret, read at startup", extra={"shape": "FILE"})
    ] = ""
    previous_cluster_secret_file: Annotated[
        str,
        Meta(
            description="File with the old cluster secret, valid during a rotation, or `none` if there was none",
            extra={"shape": "FILE"},
        ),
    ] = ""
    tls_cert: Annotated[
        str,
        Meta(description="PEM certificate chain that turns on TLS for clients and HTTP", extra={"shape": "FILE"}),
    ] = ""
    tls_key: Annotated[str, Meta(description="PEM private key of --tls-cert", extra={"shape": "FILE"})] = ""
    tls_client_ca: Annotated[
        str, Meta(description="PEM file with the CAs that sign client certificates", extra={"shape": "FILE"})
    ] = ""
    tls_client_auth: Annotated[
        Literal["optional", "required"] | None,
        Meta(
            description="Whether a client must have a certificate",
            extra={"default": "required, with --tls-client-ca"},
        ),
    ] = None
    tls_client_user: Annotated[
        Literal["common-name", "subject", "uri"] | None,
        Meta(
            description="The part of a client certificate that names its user, who then needs no password",
            extra={"default": "none"},
        ),
    ] = None
    peer_tls_cert: Annotated[
        str, Meta(description="PEM certificate chain for mutual TLS between nodes", extra={"shape": "FILE"})
    ] = ""
    peer_tls_key: Annotated[
        str, Meta(description="PEM private key of --peer-tls-cert", extra={"shape": "FILE"})
    ] = ""
    peer_tls_ca: Annotated[
        str, Meta(description="PEM file with the CAs that sign nodes and nothing else", extra={"shape": "FILE"})
    ] = ""
    peer_tls_mode: Annotated[
        Literal["accept", "prefer", "require"] | None,
        Meta(
            description="Steps to adopt TLS between nodes: accept it, also connect with it, refuse plaintext",
            extra={"default": "require, with --peer-tls-cert"},
        ),
    ] = None
    admin_password_file: Annotated[
        str,
        Meta(
            description="File with the first password of the user admin; turns authentication on for the cluster",
            extra={"shape": "FILE"},
        ),
    ] = ""
    reset_admin_password: Annotated[
        bool,
        Meta(
            description="Replace a lost admin password with the one in --admin-password-file", extra={"shape": ""}
        ),
    ] = False
    insecure: Annotated[
        bool,
        Meta(
            description="Allow listeners without TLS or authentication on non-loopback addresses",
            extra={"shape": ""},
        ),
    ] = False
    max_record_bytes: Annotated[
        Annotated[int, Meta(ge=1, le=RECORD_BYTES_MAX)] | None,
        Meta(
            description="Maximum record size",
            extra={"unit": "bytes", "shape": "SIZE", "default": "1MiB, or 17MiB with another protocol"},
        ),
    ] = None
    connections_max: Annotated[
        int,
        Meta(
            ge=1,
            description="Limit on each shard's clients of all protocols; lowered to fit the file descriptor limit",
        ),
    ] = 20_000
    heartbeat_timeout_s: Annotated[
        int,
        Meta(
            ge=0,
            le=86_400,
            description=(
                "Disconnect a native client that negotiated heartbeats and is silent for this long; 0 disables it"
            ),
            extra={"unit": "seconds", "shape": "DURATION"},
        ),
    ] = 60
    amqp_consumer_timeout_s: Annotated[
        int,
        Meta(
            ge=0,
            le=365 * 86_400,
            description="Close an AMQP channel that leaves a delivery unacknowledged for this long; 0 disables it",
            extra={"unit": "seconds", "shape": "DURATION"},
        ),
    ] = 1_800
    archive: Annotated[
        str,
        Meta(
            description="Back up the cluster continuously to this file://, s3://, gs:// or az:// URL",
            extra={"shape": "URL", "default": "off"},
        ),
    ] = ""
    archive_interval: Annotated[
        int,
        Meta(
            ge=1,
            le=1 << 32,
            description="Time between the archive's checkpoints",
            extra={"unit": "seconds", "shape": "DURATION"},
        ),
    ] = 60
    archive_keep: Annotated[
        int,
        Meta(
            ge=1,
            le=1 << 32,
            description="Age at which the archive's checkpoints are deleted",
            extra={"unit": "seconds", "shape": "DURATION"},
        ),
    ] = 7 * 86_400
    archive_key_file: Annotated[
        str, Meta(description="File with the key that encrypts the archive", extra={"shape": "FILE"})
    ] = ""
    testing: Annotated[
        bool,
        Meta(
            description="Serve test controls over HTTP, which move time, inject faults and delete all data",
            extra={"shape": ""},
        ),
    ] = False
    testing_definitions: Annotated[
        str,
        Meta(
            description="TOML file of queues, topics and exchanges that --testing creates at start and on reset",
            extra={"shape": "FILE"},
        ),
    ] = ""
    storage: Storage = Storage()
    log: Log = Log()

    def __repr__(self) -> str:
        secrets = {field.key for field in fields() if field.secret}
        shown = ((name, "..." if name in secrets else getattr(self, name)) for name in self.__struct_fields__)
        return f"Settings({', '.join(f'{name}={value!r}' for name, value in shown)})"


@dataclass(frozen=True, slots=True)
class Field:
    """The name, type, default and help text of one broker setting."""

    path: tuple[str, ...]
    type: Any
    default: Any
    description: str
    unit: str
    shape: str
    """Value placeholder that `--help` shows after the flag."""
    secret: bool = False
    """Whether the value must never be printed."""
    otherwise: str = ""
    """Description of a computed default, shown by `--help` in place of `default`."""

    @property
    def key(self) -> str:
        """The dotted TOML key, such as log.format."""
        return ".".join(self.path)

    @property
    def flag(self) -> str:
        """The command-line flag, such as --log-format."""
        return "--" + "-".join(self.path).replace("_", "-")

    @property
    def variable(self) -> str:
        """The environment variable, such as PLAIT_LOG__FORMAT."""
        return VARIABLE_PREFIX + "__".join(self.path).upper()

    @property
    def is_switch(self) -> bool:
        """Whether the setting is a boolean, whose flag needs no value."""
        return self.type is bool or bool in get_args(self.type)

    @property
    def choices(self) -> tuple[str, ...]:
        """The allowed values of an enumerated setting; empty for other settings."""
        return _choices(self.type)


def fields(struct: type[Struct] = Settings, path: tuple[str, ...] = ()) -> Iterator[Field]:
    """Yield all settings, including nested ones, in declaration order."""
    hints = get_type_hints(struct, include_extras=True)
    for info in msgspec.structs.fields(struct):
        hint = hints[info.name]
        field_path = (*path, info.name)
        if isinstance(hint, type) and issubclass(hint, Struct):
            yield from fields(hint, field_path)
            continue
        metadata = get_args(hint)[1:]  # a hint is Annotated[TYPE, *metadata]
        meta = next((item for item in metadata if isinstance(item, Meta)), Meta())
        # A setting's `extra` supplies these attributes of `Field`. Its "default" is only text for --help.
        extra = meta.extra or {}
        choices = "|".join(_choices(hint))
        shape = extra.get("shape", choices or "N")
        unit = extra.get("unit", "")
        secret = extra.get("secret", False)
        otherwise = extra.get("default", "")
        yield Field(field_path, hint, info.default, meta.description or "", unit, shape, secret, otherwise)


def _choices(hint: Any) -> tuple[str, ...]:
    """Return the values of a `Literal` or `Literal | None` type, and nothing for any other type."""
    inner = get_args(hint)[0] if get_origin(hint) is Annotated else hint
    alternatives = get_args(inner)
    if any(get_origin(alternative) is Annotated for alternative in alternatives):
        return ()  # a union with a bounded number, as in --shards, is not a plain choice
    for candidate in (inner, *alternatives):  # the Literal is the type itself, or a member of its union
        if get_origin(candidate) is Literal:
            return get_args(candidate)
    return ()


def load(arguments: Sequence[str], variables: Mapping[str, str]) -> Settings:
    """Load settings from flags, PLAIT_* variables and the file named by --config or PLAIT_CONFIG.

    Raises SettingsError, naming the source of the invalid setting.
    """
    known = list(fields())
    flags, config = _from_flags(arguments, known)
    if config is None and CONFIG_VARIABLE in variables:
        config = _not_empty(variables[CONFIG_VARIABLE], f"variable {CONFIG_VARIABLE}")
    supplied = _from_file(config or "", known)
    supplied |= _from_variables(variables, known)
    supplied |= flags
    tree: dict[str, Any] = {}
    for field, (value, source) in supplied.items():
        table = tree
        for name in field.path[:-1]:
            table = table.setdefault(name, {})
        table[field.path[-1]] = _convert(field, value, source)
    return msgspec.convert(tree, Settings)


Supplied = dict[Field, tuple[Any, str]]
"""Maps each supplied setting to its raw value and source."""


def _from_flags(arguments: Sequence[str], known: Sequence[Field]) -> tuple[Supplied, str | None]:
    by_flag = {field.flag: field for field in known}
    supplied: Supplied = {}
    config = None
    rest = iter(arguments)
    for argument in rest:
        flag, equals, value = argument.partition("=")
        if not flag.startswith("--"):
            raise SettingsError(f"plait serve takes flags only, not {argument!r}; see plait serve --help")
        if flag != "--config" and flag not in by_flag:
            raise SettingsError(f"unknown flag {flag}{_suggestion(flag, [*by_flag, '--config'])}")
        if not equals and flag in by_flag and by_flag[flag].is_switch:
            value = "true"
        elif not equals:
            given = next(rest, None)
            if given is None:
                raise SettingsError(f"flag {flag} needs a value")
            value = given
        if flag == "--config":
            config = _not_empty(value, "flag --config")
        else:
            supplied[by_flag[flag]] = (value, f"flag {flag}")
    return supplied, config


def _from_variables(variables: Mapping[str, str], known: Sequence[Field]) -> Supplied:
    supplied: Supplied = {}
    for field in known:
        value = variables.get(field.variable)
        # Compose files and shells use an empty value for "not set".
        if value or (value is not None and _needs_value(field)):
            supplied[field] = (value, f"variable {field.variable}")
    return supplied


def check_spelling(variables: Mapping[str, str]) -> None:
    """Raise SettingsError for a misspelled variable whose default could misplace data or turn a protection off.

    Other unknown variables may belong to the application, so they only get a warning.
    """
    critical = [field.variable.removeprefix(VARIABLE_PREFIX) for field in fields() if _needs_value(field)]
    for name in unknown_variables(variables):
        if close := _closest(name.removeprefix(VARIABLE_PREFIX).upper(), critical, min_similarity=0.8):
            raise SettingsError(
                f"unknown variable {name}; did you mean {VARIABLE_PREFIX}{close}? If not, unset it"
            )


def unknown_variables(variables: Mapping[str, str]) -> dict[str, str]:
    """Map each PLAIT_* variable that Plait does not read to a hint, such as the closest known name."""
    known = [*(field.variable for field in fields()), *(VARIABLE_PREFIX + name for name in VARIABLES_OF_OTHERS)]
    hints = {}
    for name in sorted(variables):
        if name.startswith(VARIABLE_PREFIX) and name not in known and not SERVICE_LINK.fullmatch(name):
            # The shared prefix would make all names look similar.
            close = _closest(
                name.removeprefix(VARIABLE_PREFIX).upper(),
                [variable.removeprefix(VARIABLE_PREFIX) for variable in known],
                min_similarity=0.6,
            )
            hints[name] = f"did you mean {VARIABLE_PREFIX}{close}?" if close else "see plait serve --help"
    return hints


def _from_file(path: str, known: Sequence[Field]) -> Supplied:
    if not path:
        return {}
    import tomllib  # imported lazily to keep startup fast

    try:
        with open(expand_home(path), "rb") as file:
            document = tomllib.loads(decode_text(file.read()))
    except OSError as error:
        raise SettingsError(f"cannot read the settings file {path}: {error.strerror}") from None
    except UnicodeDecodeError as error:
        raise SettingsError(f"{path} is not TOML: byte {error.start} is not UTF-8; save it as UTF-8") from None
    except tomllib.TOMLDecodeError as error:
        raise SettingsError(f"{path} is not TOML: {error}") from None
    return _from_table(path, document, (), {field.path: field for field in known})


def _from_table(
    file: str, table: Mapping[str, Any], path: tuple[str, ...], by_path: Mapping[tuple[str, ...], Field]
) -> Supplied:
    supplied: Supplied = {}
    for name, value in table.items():
        field_path = (*path, name)
        key = ".".join(field_path)
        if field_path in by_path:
            supplied[by_path[field_path]] = (value, f"{file}:{key}")
        # The key is the start of a longer path, so it names a section such as [log].
        elif any(known[: len(field_path)] == field_path for known in by_path):
            if not isinstance(value, dict):
                raise SettingsError(f"{file}:{key} must be a table, as in [{key}]")
            supplied |= _from_table(file, value, field_path, by_path)
        else:
            raise SettingsError(
                f"unknown key {file}:{key}{_suggestion(key, ['.'.join(known) for known in by_path])}"
            )
    return supplied


def _needs_value(field: Field) -> bool:
    """Return whether taking an empty value for the default could misplace data or turn a protection off.

    Such a value usually comes from a variable that a script has failed to set.
    """
    return field.secret or field.shape in ("DIR", "FILE", "URL") or field.key in NEVER_EMPTY


def _not_empty(text: str, source: str) -> str:
    if not text.strip():
        raise SettingsError(f"{source} is empty; give it a value, or remove it")
    return text


def _convert(field: Field, value: Any, source: str) -> Any:
    if isinstance(value, str) and _needs_value(field):
        _not_empty(value, source)
    try:
        # A setting that takes comma-separated values may be a list in the TOML file.
        if isinstance(value, list) and field.shape.endswith(",..."):
            value = ",".join(msgspec.convert(value, list[str]))
        if isinstance(value, str):
            return msgspec.convert(_parse_text(field, value), field.type, strict=False)
        return msgspec.convert(value, field.type)
    except (msgspec.ValidationError, ValueError) as error:
        if field.secret:
            raise SettingsError(f"{source}: its value is not allowed (and not shown): {error}") from None
        if field.choices:
            raise SettingsError(f"{source}: {value!r} is not one of {', '.join(field.choices)}") from None
        raise SettingsError(f"{source}: {value!r} is not allowed: {error}") from None


def _parse_text(field: Field, text: str) -> object:
    """Resolve units and alternative spellings. Raises ValueError."""
    word = text.strip().lower()
    if field.unit == "bytes":
        return parse_size(text)
    if field.unit == "seconds" and word != "null":  # msgspec reads "null" as None
        seconds = parse_seconds(text)
        if not seconds.is_integer():
            raise ValueError("expected a whole number of seconds")
        return seconds
    if field.key == "shards":
        if word != "auto" and not (word.isdecimal() and 1 <= int(word) <= SHARDS_MAX):
            raise ValueError(f"expected auto or a number from 1 to {SHARDS_MAX}")
        return word if word == "auto" else int(word)
    if field.shape in ("FILE", "DIR"):
        return expand_home(text)
    if field.is_switch:
        return BOOLEANS.get(word, text)
    return CHOICE_ALIASES.get(word, word) if field.choices else text


def parse_address(text: str) -> tuple[str, int]:
    """Parse HOST:PORT, [IPV6]:PORT or :PORT (loopback), with or without plait://. Raises SettingsError."""
    if text.lower().startswith(SCHEME):
        text = text[len(SCHEME) :].removesuffix("/")
    try:
        host, port = split_address(text)
    except ValueError as error:
        raise SettingsError(str(error)) from None
    return host or "127.0.0.1", port


def http_address(http: str, native: tuple[str, int]) -> tuple[str, int] | None:
    """Return the HTTP listen address, or None if there is no HTTP listener. Raises SettingsError.

    The default is the native port plus 2, or any free port if the native port is 0. If that sum is too high for a
    port, there is no listener.
    """
    if http.lower() == OFF:
        return None
    if http:
        return parse_address(http)
    host, port = native
    if not port:
        return host, 0
    return (host, port + HTTP_ABOVE_NATIVE) if port + HTTP_ABOVE_NATIVE <= PORT_MAX else None


def parse_nodes(text: str) -> list[tuple[str, int]]:
    """Parse a comma-separated list of HOST:PORT peer addresses. Raises SettingsError."""
    addresses: list[tuple[str, int]] = []
    for part in text.split(","):
        address = parse_address(part.strip())
        _, port = address
        if port == 0:
            raise SettingsError(f"{part.strip()!r} has port 0; use the node's peer port")
        if address in addresses:
            raise SettingsError(f"{part.strip()} is listed twice")
        addresses.append(address)
    return addresses


def help_text() -> str:
    """Build the output of `plait serve --help`."""
    lines = [
        "Usage: plait serve [FLAGS]",
        "",
        "Run a broker. By default it is a single node on 127.0.0.1:4150 with its data in ./plait-data.",
        "Flags override environment variables, which override keys in the TOML file.",
        "Stop the broker with SIGTERM or Ctrl-C. Confirmed publishes survive even a crash.",
        "A DURATION is seconds or has units (90, 5min, 1h30m). A SIZE is bytes or has a unit (1G, 512MiB).",
        "",
        "Settings:",
        "  --config FILE   (PLAIT_CONFIG)",
        '      TOML file with settings, such as: native = "127.0.0.1:4150"',
    ]
    for field in fields():
        default = field.otherwise or str(field.default)
        if field.unit == "bytes" and not field.otherwise:
            default = format_size(field.default)
        if field.is_switch:
            default = "yes" if field.default else "no"
        unit = f" {field.unit}" if field.unit and default.isdigit() else ""
        lines.append(f"  {field.flag} {field.shape}".rstrip() + f"   ({field.variable}, {field.key})")
        shown_default = (default + unit) or "none"
        text = f"      {field.description}. Default: {shown_default}"
        lines += textwrap.wrap(text, 100, subsequent_indent=" " * 6, break_on_hyphens=False)
    return "\n".join(lines)


def _suggestion(name: str, known: Sequence[str]) -> str:
    close = _closest(name, known, min_similarity=0.5)
    return f"; did you mean {close}?" if close else f"; expected one of {', '.join(known)}"


def _closest(name: str, known: Sequence[str], min_similarity: float) -> str:
    import difflib  # imported lazily to keep startup fast

    matches = difflib.get_close_matches(name, known, n=1, cutoff=min_similarity)
    return matches[0] if matches else ""
