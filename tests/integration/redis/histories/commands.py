"""Draws the model's commands, and translates them and their replies to and from Redis's."""

from itertools import count

STREAMS = ("a", "b")
COUNTERS = "counters"
SET_UP = [*(["XGROUP", "CREATE", key, "g", "0", "MKSTREAM"] for key in STREAMS), ["MSET", "x", "0", "y", "0"]]
REMOVALS = ("XDEL", "XACK", "XACKDEL")


class Commands:
    def __init__(self, rng):
        self._rng = rng
        self._values = count(1)
        self._ids = {key: {} for key in STREAMS}
        """The ID of each value that some reply has shown."""

    def draw(self, key):
        rng = self._rng
        if key == COUNTERS:
            return rng.choice([("MGET", None), *(("INCRBY", (name, rng.randint(-5, 5))) for name in "xy")])
        choices = [
            *[("XADD", (next(self._values), rng.choice([None, None, rng.randint(1, 9)])))] * 5,
            *[("XREADGROUP", rng.randint(1, 3))] * 3,
            ("MAXLEN", rng.randint(0, 9)),
            *((name, None) for name in ("XRANGE", "XLEN", "XPENDING")),
        ]
        if recent := list(self._ids[key])[-6:]:
            choices += [(name, rng.choice(recent)) for name in ("MINID", "XACK", *REMOVALS)]
        return rng.choice(choices)

    def words(self, key, command):
        name, argument = command
        match name:
            case "MGET":
                return ["MGET", "x", "y"]
            case "INCRBY":
                return ["INCRBY", *argument]
            case "XADD":
                value, length = argument
                return ["XADD", key, *(() if length is None else ("MAXLEN", length)), "*", "n", value]
            case "MAXLEN":
                return ["XTRIM", key, "MAXLEN", argument]
            case "XREADGROUP":
                return ["XREADGROUP", "GROUP", "g", "c", "COUNT", argument, "STREAMS", key, ">"]
            case "XRANGE":
                return ["XRANGE", key, "-", "+"]
            case "XLEN":
                return ["XLEN", key]
            case "XPENDING":
                return ["XPENDING", key, "g"]
        options = {"MINID": ["MINID"], "XDEL": [], "XACK": ["g"], "XACKDEL": ["g", "IDS", 1]}[name]
        return ["XTRIM" if name == "MINID" else name, key, *options, self._ids[key][argument]]

    def reply(self, key, command, received):
        name, argument = command
        match name:
            case "MGET":
                return list(map(int, received))
            case "XADD":
                value, _ = argument
                return self._note(key, received, value)
            case "XREADGROUP" | "XRANGE":
                entries = received[0][1] if received and name == "XREADGROUP" else received or []
                return [self._note(key, entry_id, int(value)) for entry_id, (_, value) in entries]
            case "XPENDING":
                return received[0]
        return received

    def _note(self, key, entry_id, value):
        assert self._ids[key].setdefault(value, entry_id) == entry_id, f"{value} has two IDs"
        return value
