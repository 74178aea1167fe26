"""Groups items that are not sorted, which `itertools.groupby` cannot do."""

from collections import defaultdict
from collections.abc import Callable, Iterable


def grouped[R, K](items: Iterable[R], key: Callable[[R], K]) -> defaultdict[K, list[R]]:
    """Group items by a key. The groups and their items keep the order in which they first occur."""
    groups: defaultdict[K, list[R]] = defaultdict(list)
    for item in items:
        groups[key(item)].append(item)
    return groups
