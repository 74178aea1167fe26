"""Metrics as Prometheus reads them."""

from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.parser import text_string_to_metric_families

from dura.metrics import StoreCollector

Scraped = dict[tuple[str, ...], float]
"""Values by the metric's name, followed by the values of its labels in the order of their names."""

DOWN: Scraped = {("dura_up",): 0}


def parsed(text: str) -> Scraped:
    samples = [sample for family in text_string_to_metric_families(text) for sample in family.samples]
    found = {
        (each.name, *(value for _, value in sorted(each.labels.items()))): each.value for each in samples
    }
    assert len(found) == len(samples), "a series is there twice"
    return found


def text_of(collector: StoreCollector) -> str:
    registry = CollectorRegistry()
    registry.register(collector)
    return generate_latest(registry).decode()


def scrape(collector: StoreCollector) -> Scraped:
    return parsed(text_of(collector))


def series(scraped: Scraped, name: str) -> Scraped:
    """The samples of one metric that are not zero."""
    return {labels[1:]: value for labels, value in scraped.items() if labels[0] == name and value}
