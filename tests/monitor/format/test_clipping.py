"""Names that are too long keep their meaning and the words in which they differ."""

from itertools import product
from random import Random

import pytest
from rich.cells import cell_len

from dura.monitor.format.clipping import clip_among, told_apart

NAMES = (
    "bookmarks.services.tasks._load_favicon_task",
    "bookmarks.services.tasks._load_preview_image_task",
    "shop.eu.tasks.send_invoice",
    "shop.us.tasks.send_invoice",
    "synchronise_customer_accounts",
    "synchronise_customer_addresses",
    "注文を処理する長い名前その一",
    "注文を処理する長い名前その二",
    "mail",
    "..........",
)


@pytest.mark.parametrize("width", range(8, 52, 3))
def test_names_fit_and_differ(width: int) -> None:
    shown = told_apart(NAMES, width)
    assert len(set(shown.values())) == len(NAMES)
    for name, text in shown.items():
        assert cell_len(text) <= width
        assert (text == name) == (cell_len(name) <= width)


def test_a_dotted_name_keeps_its_end_and_twins_keep_the_word_that_differs() -> None:
    assert list(told_apart(["bookshelf.services.tasks.load_cover", *NAMES[4:6]], 19).values()) == [
        "…tasks.load_cover",
        "synchronis…accounts",
        "synchroni…addresses",
    ]


@pytest.mark.parametrize("width", range(4))
def test_names_fit_where_there_is_no_room_to_tell_them_apart(width: int) -> None:
    assert all(cell_len(text) <= width for text in told_apart(NAMES, width).values())


def test_a_name_is_not_measured_once_for_each_of_its_dots(monkeypatch: pytest.MonkeyPatch) -> None:
    name, measured = "a." * 1000 + "end", []
    monkeypatch.setattr(
        "dura.monitor.format.clipping.cell_len", lambda text: measured.append(text) or cell_len(text)
    )
    assert told_apart([name], 9) == {name: "…a.a.end"}
    assert len(measured) < 20


def test_a_name_keeps_the_word_in_which_it_differs() -> None:
    shown = told_apart(["production-billing", "production-imports", "notifications-urgent"], 14)
    assert sorted(shown.values()) == ["notifications…", "produc…billing", "produc…imports"]


@pytest.mark.parametrize("width", range(12, 50))
def test_names_that_differ_in_several_places_stay_apart(width: int) -> None:
    parts = product(["eu", "us"], ["billing", "imports"], ["0231", "0232", "1231"])
    names = [f"{region}-production-cluster-{queue}-of-supplier-{number}" for region, queue, number in parts]
    for some in names[:6], names[:3] + names[6:9]:
        shown = told_apart(some, width)
        assert len(set(shown.values())) == len(some)
        assert max(map(len, shown.values())) <= width


@pytest.mark.parametrize(
    ("name", "shown"),
    [
        ("invoice-disputed:7c9e6679-7425-40de-944b-e07fc1f90ae7", "invoice-disputed:7c9e66…"),
        ("cart:7c9e6679-7425-40de-944b-e07fc1f90ae7:abandoned", "cart:7c9e6679…:abandoned"),
        ("download_and_import_supplier_page_0231", "download_and_import…0231"),
        ("/srv/archive/2026/interviews/harbour.wav", "/srv/archive…harbour.wav"),
        ("bookshelf.services.tasks.load_cover", "…tasks.load_cover"),
        ("statement_of_all_subsidiaries.pdf", "statement_of_all_subsid…"),
        ("remind_the_customer_daily_at_09:30", "remind_the_customer_dai…"),
    ],
)
def test_a_name_loses_its_id_first_and_then_the_part_that_says_least(name: str, shown: str) -> None:
    assert told_apart([name], 24) == {name: shown}


def test_a_python_path_keeps_its_module_only_beside_a_function_of_the_same_name() -> None:
    names = [f"shop.{each}" for each in ("europe.tasks.bill", "asia.tasks.bill", "africa.tasks.pack_parcel")]
    europe, asia, africa = told_apart(names, 14).values()
    assert ("eur" in europe, "asia" in asia, africa) == (True, True, "…pack_parcel")


def test_any_name_fits_any_width() -> None:
    dice = Random(5)
    parts = [*"._/: -aB7注é…", "e\u0301", "❤️", "👩\u200d💻", "tasks", "0231", "7c9e6679a425f0de"]
    for _ in range(500):
        names = ["".join(dice.choices(parts, k=dice.randrange(12))) for _ in range(4)]
        width = dice.randrange(30)
        for name, text in told_apart(names, width).items():
            assert cell_len(text) <= width, (names, width)
            assert text == name or cell_len(name) > width


def test_a_name_keeps_its_beginning_if_not_all_differing_words_fit() -> None:
    ids = "54db317f-55b5-4469-8cc1-5bf55eb561a4", "56db317f-55b5-4469-8cc1-5bf55eb561a4"
    names = [f"customer-replied:{each}" for each in ids] + [f"parcel-delivered:{ids[0]}"]
    assert [*told_apart(names, 7).values()] == ["custom…", "custom…", "par…"]


def test_a_python_path_before_a_key_loses_its_beginning() -> None:
    names = [f"billing.tasks.refund_order_after_approval ORD-{number}" for number in (88120, 88121)]
    assert told_apart(names, 17)[names[0]] == "…refund_ord…88120"


def test_a_name_that_was_cut_before_gets_no_second_ellipsis() -> None:
    assert "……" not in told_apart(["publish https…ample/hls/…"], 15).popitem()[1]


UUID = "7c9e6679-7425-40de-944b-e07fc1f90ae7"


@pytest.mark.parametrize(
    ("names", "width", "shown"),
    [
        (["/srv/archive/2026/interviews/harbour.wav"], 30, "/srv/archive/2026/…harbour.wav"),
        (["reports/quarterly_statement_of_accounts"], 24, "reports/quarterly_state…"),
        ([f"invoice:{UUID}"], 7, "invoic…"),
        ([f"x:{UUID}", f"x:{UUID[:-1]}8"], 16, "…7c9e66…c1f90ae7"),
        (["shop.tasks.send_invoice_to_all_customers"], 14, "…send_invoice…"),
        (["shop.tasks.send_all", "shop.jobs.send_all"], 12, "…tasks.send…"),
        (["send_invoice_to_customer_east", "send_invoice_to_customer_west"], 5, "…east"),
        (["send_invoice_to_customer_east", "send_invoice_to_customer_west"], 4, "sen…"),
        (["download_everything_at_once_page7"], 16, "download_everyt…"),
        (["ImportCustomersFromEurope", "ImportCustomersFromAsia"], 16, "ImportCus…Europe"),
        (["export-to-warehouse-daily", "export-to-warehouse_daily"], 18, "expo…rehouse-daily"),
        (["export-to-warehouse", "export-to-warehouse-daily"], 16, "export-t…rehouse"),
        (["注文を処理する長い名前その一"], 11, "注文を処理…"),
    ],
)
def test_a_cut_name_fills_its_room_with_the_parts_that_say_most(
    names: list[str], width: int, shown: str
) -> None:
    assert told_apart(names, width)[names[0]] == clip_among(names[0], frozenset(names), width) == shown


@pytest.mark.parametrize("name", [f"invoice:{UUID}", "__main__.send_invoice", "waiting … done", ""])
def test_a_name_that_just_fits_stays_whole(name: str) -> None:
    assert clip_among(name, frozenset([name]), len(name)) == told_apart([name], len(name))[name] == name


def test_a_word_that_differs_keeps_three_letters_before_another_stays_whole() -> None:
    parts = product(["europe", "americas"], ["billing", "imports"])
    names = [f"queue_{region}_of_the_{work}_team" for region, work in parts]
    assert told_apart(names, 9)[names[0]] == "…eur…bil…"


@pytest.mark.parametrize(
    ("names", "shown"),
    [
        ([f"{each}_parcel:{UUID}" for each in ("lost", "found")], "lost…"),
        ([f"a_{each}_parcel_for_0231" for each in ("lost", "found")], "…lost…"),
        ([f"shop.tasks.a_{each}_parcel {UUID}" for each in ("lost", "found")], "…lost…"),
    ],
)
def test_a_word_that_differs_stays_where_an_id_or_a_number_has_no_room(names: list[str], shown: str) -> None:
    assert told_apart(names, 8)[names[0]] == shown
