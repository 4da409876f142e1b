"""Topics: readers, subscriptions and consumer groups.

`topic` is the public class. Begin with `reader`, which merges one `fetcher` for each partition. A `subscription`
is a reader that commits offsets, and in a `group` the members divide the partitions. A `shared_subscription` is
consumed like a queue instead.
"""
