"""A bounded cache that drops the least recently used entry."""

from collections import OrderedDict
from threading import Lock


class LruCache[Key, Value]:
    """A cache of at most `size` entries that threads may share. An entry with a weight counts as so many."""

    def __init__(self, size: int) -> None:
        self._size = size
        self._entries: OrderedDict[Key, tuple[Value, int]] = OrderedDict()
        self._weight = 0
        self._lock = Lock()

    def __len__(self) -> int:
        return len(self._entries)

    def get(self, key: Key) -> Value | None:
        """Return the entry of `key` and mark it as used; None if there is none."""
        with self._lock:
            if key not in self._entries:
                return None
            self._entries.move_to_end(key)
            return self._entries[key][0]

    def put(self, key: Key, value: Value, *, weight: int = 1) -> None:
        """Store `value` under `key`, and drop the least recently used entries if the cache is full."""
        with self._lock:
            self._weight += weight - self._entries.pop(key, (value, 0))[1]
            self._entries[key] = (value, weight)
            while self._weight > self._size:
                _, (_, dropped_weight) = self._entries.popitem(last=False)
                self._weight -= dropped_weight

    def clear(self) -> None:
        """Remove all entries."""
        with self._lock:
            self._entries.clear()
            self._weight = 0
