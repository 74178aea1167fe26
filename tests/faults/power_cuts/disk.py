"""A model of a disk, which plays the records of `recorder.c` and builds the images that a power cut could leave."""

import os
from itertools import pairwise

SECTOR = 512
STYLES = "dropped", "kept", "partly", "torn"
"""What becomes of unsynced writes: none survive, all do, some do, or some of their sectors do."""


class File:
    """What is safely on the disk, and the changes since, as (place in the trace, offset, data). Without data, it is a truncation."""

    def __init__(self):
        self.safe, self.pending = bytearray(), []

    def sync(self, before):
        for _, offset, data in (each for each in self.pending if each[0] < before):
            change(self.safe, offset, data)
        self.pending = [each for each in self.pending if each[0] >= before]

    def after_cut(self, survives, torn):
        content = self.safe.copy()
        for _, offset, data in self.pending:
            if torn and data:
                end = offset + len(data)
                content += torn.randbytes(max(0, end - len(content)))  # The size arrives before the data.
                edges = [offset, *range(offset - offset % SECTOR + SECTOR, end, SECTOR), end]
                for start, stop in pairwise(edges):
                    if survives():
                        content[start:stop] = data[start - offset : stop - offset]
            elif survives():
                change(content, offset, data)
        return content


def change(content, offset, data):
    content += bytes(max(0, offset - len(content)))
    content[offset : offset + len(data) if data else None] = data


class Disk:
    """A file system that promises no more than POSIX: a name is safe only once its folder is synced. A rename is atomic."""

    def __init__(self):
        self.inodes, self.names, self.safe_names, self.pending = {}, {}, {}, []

    def play(self, place, kind, inode, number, data):
        if kind == "N":
            listed = {
                name: int(inode)
                for inode, name in (line.split(" ", 1) for line in data.decode().splitlines())
            }
            self.inodes |= {
                inode: File()
                for inode in listed.values()
                if self.inodes.get(inode) not in self.names.values()
            }
            old, self.names = self.names, {name: self.inodes[inode] for name, inode in listed.items()}
            if changed := {
                name: self.names.get(name)
                for name in old | self.names
                if old.get(name) != self.names.get(name)
            }:
                self.pending.append((place, changed))
        elif kind == "S" and not inode:
            for file in self.inodes.values():
                file.sync(number)
            self.safe_names, self.pending = self.names.copy(), []
        elif kind == "S":
            self.inodes[inode].sync(number)
            for at, changed in self.pending.copy():
                if at < number and any(
                    self.names.get(os.path.dirname(name.rstrip("/")) + "/") is self.inodes[inode]
                    for name in changed
                ):
                    self.safe_names |= changed
                    self.pending.remove((at, changed))
        elif data or kind == "T":
            self.inodes[inode].pending.append((place, number, data))

    def image(self, style, rng):
        def chance():
            share = {"dropped": 0, "kept": 1}.get(style, rng.choice([0, 0.5, 0.9, 0.99, 1]))
            return lambda: rng.random() < share

        names, survives = self.safe_names.copy(), chance()
        for _, changed in self.pending:
            names |= changed if survives() else {}
        image = {
            name: file.after_cut(chance(), style == "torn" and rng)
            for name, file in names.items()
            if file and name[-1] != "/"
        }
        return image | {"./ledger": self.names["./ledger"].after_cut(lambda: True, False)}
