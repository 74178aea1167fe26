"""A pool renews its leases well before they expire."""

import pytest

from dura.workers.leases import Leases
from support.stores.claims import started

pytestmark = [pytest.mark.core, pytest.mark.server]


def test_a_lease_never_has_less_than_half_of_its_time_left(engine, clock):
    task = started(engine, lease=600)
    keeper = Leases(engine.database, 600, lambda: [task])
    for _ in range(20):
        clock.advance(60)
        assert engine.seconds_until_due() >= 300
        keeper.renew()
