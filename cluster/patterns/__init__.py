"""Users' regular expressions, matched with bounded work (docs/decisions/0019-patterns.md).

`structure` reads a pattern's groups and repetitions, from which `pattern` derives how much work a name can cause.
If that is little, the `regex` library matches the name. Otherwise `positions` does, in counted steps.
It cannot handle backreferences and atomic groups. For those the library gets a short time, and if that runs out,
`backtracking` decides in counted steps.
"""
