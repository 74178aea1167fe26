"""A row of SQLModel is stored without its relationships, so it is refused if it has loaded one."""

from datetime import date

import pytest
from pydantic import create_model
from sqlmodel import Field, Relationship, Session, SQLModel, create_engine

from dura import NotStorable
from dura.values.codecs import pydantic_round_trip
from dura.values.codecs.builder import codec_of


class Line(SQLModel, table=True):
    id: int | None = Field(default=None, primary_key=True)
    bill_id: int | None = Field(default=None, foreign_key="bill.id")
    due: date | None = None


class Bill(SQLModel, table=True):
    id: int | None = Field(default=None, primary_key=True)
    lines: list[Line] = Relationship()


Letter = create_model("Letter", bill=(Bill, ...))


@pytest.fixture
def session(monkeypatch):
    monkeypatch.setattr(pydantic_round_trip, "_warned", pydantic_round_trip.Once())
    database = create_engine("sqlite://")
    SQLModel.metadata.create_all(database)
    with Session(database) as opened:
        opened.add(Bill(id=7, lines=[Line(id=1), Line(id=2, due=date(2026, 1, 31))]))
        opened.commit()
        yield opened
    database.dispose()


def there_and_back(annotation, value):
    return codec_of(annotation).load(codec_of(annotation).dump(value))


carried = pytest.mark.parametrize(
    "carry",
    [
        lambda bill: there_and_back(Bill, bill),
        lambda bill: there_and_back(list[Bill], [bill])[0],
        lambda bill: there_and_back(Letter, Letter(bill=bill)).bill,
    ],
    ids=["alone", "in a list", "in a model"],
)


@carried
def test_a_row_with_a_loaded_relationship_is_refused(session, carry):
    bill = session.get(Bill, 7)
    assert len(bill.lines) == 2
    with pytest.raises(NotStorable, match=r"\.lines would change.*Pass the row's id"):
        carry(bill)


def test_a_loaded_relationship_without_rows_loses_nothing():
    assert there_and_back(Bill, Bill(id=8, lines=[])).lines == []


@carried
def test_the_columns_arrive_and_one_warning_names_the_unloaded_relationships(session, caplog, carry):
    bill = session.get(Bill, 7)
    for _ in range(2):
        back = carry(bill)
        assert (back.id, back.lines) == (7, [])
    (warning,) = caplog.messages
    assert "columns of Bill" in warning
    assert "lines. If a task reads them, pass the row's id" in warning


def test_a_table_without_relationships_gets_no_warning(session, caplog):
    assert there_and_back(Line, session.get(Line, 1)).bill_id == 7
    assert not caplog.messages


def test_a_row_that_a_commit_has_unloaded_arrives_with_its_columns(session):
    bill = session.get(Bill, 7)
    session.commit()
    assert there_and_back(Bill, bill).id == 7


def test_a_row_whose_date_would_come_back_as_text_is_refused(session):
    with pytest.raises(NotStorable, match=r"Line\.due would change.*Pass the row's id"):
        there_and_back(Line, session.get(Line, 2))
