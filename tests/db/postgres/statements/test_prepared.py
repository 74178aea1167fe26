"""The engine's sessions prepare frequent statements."""

from contextlib import closing

import pytest

from dura import DurableEngine, StoreError
from dura.db.postgres import binding
from support.stores.stores import plain

pytestmark = pytest.mark.server

FREQUENT = "SELECT count(*) + ? FROM tasks"


@pytest.fixture
def database(path):
    with closing(DurableEngine(path)) as engine:
        yield engine.database


def ask(database, sql, *values):
    return database.read(lambda store: store.execute(sql, values).fetchall())


def names(database):
    return ask(database, "SELECT name FROM pg_prepared_statements WHERE statement LIKE 'SELECT count(*) + %'")


def use_often(database):
    assert [ask(database, FREQUENT, number) for number in range(5)] == [[(number,)] for number in range(5)]


def test_a_frequent_statement_is_prepared_once_for_each_type_of_value(database):
    ask(database, FREQUENT, 1)
    assert names(database) == []
    use_often(database)
    assert len(names(database)) == 1
    assert [ask(database, FREQUENT, 2**40) for _ in range(5)] == [[(2**40,)]] * 5
    assert len(names(database)) == 2


def test_the_inserts_of_a_spawn_are_prepared(path):
    with closing(DurableEngine(path)) as engine:
        for number in range(5):
            engine.spawn_task(name="job", params=number)
        prepared = ask(engine.database, "SELECT statement FROM pg_prepared_statements")
    assert {"tasks", "runs"} <= {sql.split()[2] for (sql,) in prepared if sql.startswith("INSERT")}


def test_a_frequent_query_without_values_is_prepared_too(database):
    assert [ask(database, "SELECT count(*) + 1 FROM tasks") for _ in range(5)] == [[(1,)]] * 5
    assert len(names(database)) == 1


def test_each_statement_of_an_exchange_gets_its_own_result_while_some_are_prepared(database):
    def query(store):
        sent = [store.execute(f"SELECT ? + {number % 3}", (number,)) for number in range(12)]
        return [each.fetchone()[0] for each in sent]

    assert database.read(query) == [number + number % 3 for number in range(12)]


def test_a_statement_that_an_earlier_error_has_kept_from_being_prepared_is_prepared_later(database):
    def query(store):
        store.execute("SELECT 1 / ?", (0,))
        store.execute(FREQUENT, (1,)).fetchone()

    for _ in range(5):
        with pytest.raises(StoreError, match="division by zero"):
            database.read(query)
    use_often(database)
    assert len(names(database)) == 1


def test_an_application_may_deallocate_all_statements_in_its_transaction(database):
    use_often(database)
    with database.transaction() as tx:
        tx.execute_for_application("DEALLOCATE ALL", ())
    use_often(database)


def test_a_column_that_is_added_meanwhile_fails_no_read(database, path):
    before = [len(ask(database, "SELECT * FROM state LIMIT ?", 1)[0]) for _ in range(5)]
    with plain(path) as other:
        other.execute("ALTER TABLE state ADD COLUMN later text")
    assert len(ask(database, "SELECT * FROM state LIMIT ?", 1)[0]) == before[0] + 1


def test_a_session_plans_anew_after_many_statements(database, monkeypatch):
    use_often(database)
    [old] = names(database)
    with monkeypatch.context() as patch:
        patch.setattr(binding, "_LIFETIME", 5)
        assert names(database) == []
    use_often(database)
    [new] = names(database)
    assert new != old
