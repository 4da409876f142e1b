"""Starts a host's shards, restarts those that exit, and stops them together.

The supervisor has no thread and no event loop, so that it can fork the shards. It imports the server's code first,
so the shards share that memory, and a restarted shard runs the same version as the others.

Each shard has a data directory, which stores its node's identity. The supervisor deletes that directory only after
the first shard (number 0) has reported that the cluster removed the node. The first shard uses the host's data
directory itself, which is never deleted.
"""

from __future__ import annotations

import math
import os
import select
import shutil
import signal
import socket
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace

import msgspec
import structlog

from node.metadata.host import Shard
from node.metadata.identity import NodeIdentity, read_identity
from plait.common import exit_codes
from plait.config.settings import Settings
from plait.wire.addresses import join_address
from plait.wire.errors import StorageDamaged
from replication.runtime.real import RealDisk
from server.shards.count import has_joined, joined_shards, shard_folder
from server.shards.link import HEARTBEAT_S, Message, Removed, Started, Stopping, SupervisorLink
from server.shards.ports import Ports
from server.shards.process import SIGNALS, ShardProcess
from server.startup.plan import StartupPlan
from server.startup.ready import print_banner, remove_ready_file, write_ready_file

HUNG_HEARTBEATS = 60
"""Missed heartbeats after which a shard is killed.

The supervisor counts its own checks instead of the elapsed time, so that suspending the host kills no shard.
"""

RunShard = Callable[[Settings, StartupPlan, SupervisorLink], int]

_logger = structlog.get_logger("plait.supervisor")


class Supervisor:
    def __init__(self, settings: Settings, plan: StartupPlan, count: int, run_shard: RunShard) -> None:
        """Reserve the ports. Raises OSError, SettingsError or StorageDamaged."""
        self._settings = settings
        self._plan = plan
        self._count = count
        self._run_shard = run_shard
        joined = joined_shards(settings.data)
        # Shards that are left over from a higher --shards also run, until the cluster has removed them.
        numbers = sorted({*range(count), *joined})
        if joined and not has_joined(settings.data, 0):
            raise StorageDamaged(
                "this data directory has shards, but lacks the files of the first one; restore them, run "
                "`plait recover`, or empty the directory"
            )
        self._ports = Ports(plan.addresses, settings.shard_port_offset, count, numbers)
        self._shards = {number: ShardProcess(number) for number in numbers}
        self._signals, self._wakeup = socket.socketpair()
        self._has_started = False
        """Whether the host's startup is over: all shards have been ready at once."""
        self._exit_code: int | None = None
        """Set once the host is stopping."""

    def run(self) -> int:
        """Run until a signal, or a failure that a restart would not fix. Return the exit code. Raises OSError."""
        remove_ready_file(self._settings)
        self._wakeup.setblocking(False)
        signal.set_wakeup_fd(self._wakeup.fileno())
        for signal_number in SIGNALS:
            signal.signal(signal_number, lambda *_: None)  # the signal's number arrives on `_signals`
        checked_s = time.monotonic()
        while self._exit_code is None or self._running():
            if time.monotonic() - checked_s >= HEARTBEAT_S:
                checked_s = time.monotonic()
                self._kill_hung()
            timeout_s = HEARTBEAT_S
            if self._exit_code is None:
                timeout_s = min(self._start_due(), HEARTBEAT_S)
            shards = {shard.connection: shard for shard in self._running() if shard.connection}
            readables, _, _ = select.select([self._signals, *shards], [], [], timeout_s)
            for readable in readables:
                if readable is self._signals:
                    self._on_signal(readable.recv(1)[0])
                elif shards[readable].connection is readable:  # unless an earlier message has dropped the shard
                    self._on_message(shards[readable], shards[readable].receive())
            self._stop_if_start_failed()
            self._release_stopping()
        return self._exit_code

    def _running(self) -> list[ShardProcess]:
        return [shard for shard in self._shards.values() if shard.pid]

    # Starting

    def _start_due(self) -> float:
        """Start the shards that are due, and return the time until the next one is."""
        for shard in self._shards.values():
            if not shard.pid and shard.start_at_s <= time.monotonic():
                try:
                    self._start(shard)
                except OSError as error:
                    if not self._has_started:
                        raise
                    retry_s = shard.back_off()  # schedules the next attempt
                    _logger.error("cannot start a shard", shard=shard.number, why=str(error), retry_s=retry_s)
        waits = [shard.start_at_s - time.monotonic() for shard in self._shards.values() if not shard.pid]
        return max(0, min(waits, default=HEARTBEAT_S))

    def _start(self, process: ShardProcess) -> None:
        number = process.number
        count = self._count
        host_settings = self._settings
        settings = msgspec.structs.replace(
            host_settings,
            data=shard_folder(host_settings.data, number),
            # Only the first shard resets the password, and not when it is restarted later.
            reset_admin_password=host_settings.reset_admin_password and number == 0 and not self._has_started,
        )
        plan = replace(self._plan, addresses=self._ports.addresses[number])
        siblings = tuple(identity.node_id for other, identity in self._identities().items() if other != number)
        shard = Shard(number, count, siblings, self._shared_native_address())
        sockets_to_close = [  # the forked child inherits them
            self._signals,
            self._wakeup,
            *(running.connection for running in self._running() if running.connection),
        ]
        process.start(
            lambda link: self._run_shard(settings, plan, SupervisorLink(shard, self._ports.reserved, link)),
            sockets_to_close,
        )

    def _shared_native_address(self) -> str:
        """Return the advertised native address that all shards accept on, or "" if there is no such sharing."""
        advertised = self._plan.addresses.native_advertised
        if advertised is None or self._count == 1:
            return ""
        host, port = advertised
        _, bound_port = self._ports.shared["native"]
        return join_address(host, port or bound_port)  # port 0 means that the OS has chosen one

    def _identities(self) -> dict[int, NodeIdentity]:
        """Return the stored identity of each shard that is in the same cluster as the first, by shard number.

        An unreadable identity is skipped, because that shard reports the damage itself when it starts.
        """
        stored: dict[int, NodeIdentity] = {}
        data = self._settings.data
        for number in self._shards:
            with suppress(OSError, StorageDamaged):
                if has_joined(data, number):
                    identity = read_identity(RealDisk(shard_folder(data, number)))
                    if identity:
                        stored[number] = identity
        if 0 not in stored:
            return {}
        return {number: identity for number, identity in stored.items() if identity.cluster == stored[0].cluster}

    def _announce(self) -> None:
        """Write the ready file when every shard has started, and again after one has restarted."""
        started = {shard: shard.ready for shard in self._shards.values() if shard.ready is not None}
        if len(started) < len(self._shards) or self._exit_code is not None:
            return
        first = started[self._shards[0]]
        shared = {name: join_address(*address) for name, address in self._ports.shared.items()}
        ready = msgspec.structs.replace(first, addresses=first.addresses | shared)
        rows = []
        for shard, report in started.items():
            # The ready file lists each shard's own native and Kafka addresses, besides the host's shared ones.
            own = {name: at for name, at in report.addresses.items() if name.startswith(("native", "kafka"))}
            rows.append({"pid": shard.pid, "node_id": report.node_id, **own})
        try:
            write_ready_file(self._settings, ready, rows)
        except OSError as error:
            if not self._has_started:
                raise
            _logger.warning("cannot update the ready file", why=str(error))
        if not self._has_started:
            self._has_started = True
            print_banner(self._settings, ready, self._count)

    # Events

    def _kill_hung(self) -> None:
        """Kill the shards that stay silent. A starting one is spared, since recovery may block its event loop."""
        for shard in self._running():
            if shard.ready is not None or self._exit_code is not None:
                shard.missed_heartbeats += 1
            if shard.missed_heartbeats == HUNG_HEARTBEATS:
                _logger.error("shard is hung, and is killed", shard=shard.number)
                shard.send_signal(signal.SIGKILL)

    def _on_message(self, shard: ShardProcess, message: Message | None) -> None:
        shard.missed_heartbeats = 0
        if message is None:  # the connection has ended, so the process has exited
            self._on_exit(shard, shard.reap())
        elif isinstance(message, Started):
            shard.ready = message.ready
            self._announce()
        elif isinstance(message, Removed):
            for number, identity in self._identities().items():
                if number != 0 and identity.node_id in message.node_ids:
                    self._drop(self._shards[number])
            self._announce()
        elif isinstance(message, Stopping):
            shard.is_stopping = True
            if message.is_removed and shard.number == 0:  # without its first shard, the whole host stops
                self._stop(exit_codes.DONE)

    def _on_exit(self, shard: ShardProcess, code: int) -> None:
        """Handle a shard's exit. A negative `code` is minus the number of the signal that killed it."""
        if self._exit_code is not None:  # the host is stopping, and exits with the code of the first failure
            is_clean = code in (exit_codes.DONE, -signal.SIGTERM)
            if not is_clean and self._exit_code == exit_codes.DONE:
                self._exit_code = code if code > 0 else exit_codes.FAILED
        elif code > 0 and not self._has_started:
            # It failed during the host's startup. Do not restart it: `_stop_if_start_failed` decides what follows.
            shard.start_failure = code
            shard.start_at_s = math.inf
        elif code == exit_codes.DONE:  # it was removed, or stopped by a signal
            restart_s = shard.back_off()  # schedules the restart
            _logger.info("shard stopped", shard=shard.number, restart_s=restart_s)
        else:
            cause = {"code": code} if code > 0 else {"signal": signal.strsignal(-code)}
            restart_s = shard.back_off()
            _logger.error("shard exited", shard=shard.number, **cause, restart_s=restart_s)

    def _on_signal(self, number: int) -> None:
        if number == signal.SIGHUP:
            self._signal_all(signal.SIGHUP)
        elif number == signal.SIGINT and self._exit_code is not None:  # Ctrl-C during a shutdown
            self._exit_code = exit_codes.INTERRUPTED
            self._signal_all(signal.SIGKILL)
        else:
            self._stop(exit_codes.DONE)

    def _stop(self, code: int) -> None:
        if self._exit_code is None:
            self._exit_code = code
            remove_ready_file(self._settings)
            self._signal_all(signal.SIGTERM)

    def _stop_if_start_failed(self) -> None:
        """Stop the host if a shard has failed during the host's startup.

        If that is not shard 0, wait until shard 0 has started. It may report that the cluster has removed the
        failed shard, which is then deleted instead.
        """
        for shard in self._shards.values():
            if shard.start_failure and (shard.number == 0 or self._shards[0].ready is not None):
                self._stop(shard.start_failure)

    def _signal_all(self, number: int) -> None:
        for shard in self._shards.values():
            shard.send_signal(number)

    def _release_stopping(self) -> None:
        """Let the shards that have reported `Stopping` close their nodes.

        Such a shard has no clients left, and waits for this permission. If it stops alone, it gets it at once. If
        the whole host stops, the shards get it only when all of them have reported.
        """
        running = self._running()
        if self._exit_code is None or all(shard.is_stopping for shard in running):
            for shard in running:
                if shard.is_stopping and shard.connection is not None:
                    with suppress(OSError):
                        shard.connection.shutdown(socket.SHUT_WR)  # the shard waits for this end of file

    def _drop(self, shard: ShardProcess) -> None:
        """Delete a shard that the cluster has removed. If the host still needs it, it joins as a new node."""
        assert shard.number != 0, "the first shard's directory is the host's"
        if shard.pid:
            shard.send_signal(signal.SIGKILL)
            shard.reap()
        folder = shard_folder(self._settings.data, shard.number)
        try:
            shutil.rmtree(f"{folder}.removed", ignore_errors=True)
            os.rename(folder, f"{folder}.removed")  # a crash must not leave half of it
            shutil.rmtree(f"{folder}.removed")
        except OSError as error:
            _logger.error("cannot delete the directory of a removed shard", shard=shard.number, why=str(error))
        _logger.info("shard removed", shard=shard.number)
        shard.start_failure = 0
        shard.start_at_s = 0.0  # start it again at once, unless it is beyond --shards
        if shard.number >= self._count:
            del self._shards[shard.number]
