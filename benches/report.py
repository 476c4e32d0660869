"""Turns raw figures into Markdown and plots. A cell is the median of all runs, and their range."""
from statistics import mean, median

import plots
from tables import (INBOXD, INBOXD_V7, KEY_TABLE, ORDINARY, ORDINARY_V7, RIVALS,
                    SEARCHING_TRIGGER)

RATIOS = ((INBOXD, ORDINARY), (INBOXD, SEARCHING_TRIGGER), (INBOXD, KEY_TABLE),
          (INBOXD_V7, ORDINARY_V7))

# The rule for memory, as in docs/performance.md and src/service/adopt/memory.rs, for a UUID.
INDEX_BYTES_PER_MESSAGE = 50
FILTER_BYTES_PER_MESSAGE = 7


def cell(values, number=plots.number):
    middle, low, high = (number(pick(values)) for pick in (median, min, max))
    return middle if low == high else f"{middle} ({low}–{high})"


def ratios(values, bases):
    if not all(bases):
        return ""
    return cell([value / base for value, base in zip(values, bases)], "{:.2f}".format)


def markdown(title, columns, rows):
    lines = [["", *columns], ["---"] * (len(columns) + 1), *rows]
    return f"### {title}\n\n" + "".join(f"| {' | '.join(line)} |\n" for line in lines)


def per_thousand(period, *counters, scale=1):
    """A figure of a run: the sum of these counters in one period, for 1,000 messages."""
    def figure(run):
        used = run["periods"][period]
        return 1000 * scale * sum(used.get(name, 0) for name in counters) / used["messages"]
    return figure


def in_all_periods(counter):
    return lambda run: mean(per_thousand(period, counter)(run)
                            for period in range(len(run["periods"])))


def peak(what, scale):
    """A figure of a run: the highest sample, divided by the messages of a day."""
    return lambda run: scale / run["per_day"] * max(sample[what] for sample in run["samples"])


def period_name(period):
    return f"1/{period['divisor']}, {period['checkpoint_minutes']} min"


def render_days(results, folder):
    def values(figure):
        return {name: list(map(figure, runs)) for name, runs in results.items()}

    def section(title, columns):
        figures = list(map(values, columns.values()))
        rows = [[name, *(cell(figure[name]) for figure in figures)] for name in results]
        rows += [[f"**{table.name} ÷ {base.name.removeprefix('UUIDv7, ')}**",
                  *(ratios(figure[table.name], figure[base.name]) for figure in figures)]
                 for table, base in RATIOS if {table.name, base.name} <= results.keys()]
        return markdown(title, columns, rows)

    periods = list(map(period_name, results[ORDINARY.name][0]["periods"]))

    def by_period(title, *counters, scale=1):
        return section(f"{title}, for 1,000 messages, by memory and checkpoints", {
            name: per_thousand(period, *counters, scale=scale)
            for period, name in enumerate(periods)})

    plots.costs(folder / "costs.svg",
                "Pages read and written for 1,000 messages, by memory and checkpoints",
                {name: values(per_thousand(period, "read", "written"))
                 for period, name in enumerate(periods)})
    sections = [
        by_period("Pages read and written", "read", "written"),
        by_period("Pages read", "read"),
        by_period("Pages written", "written"),
        by_period("kB of WAL", "wal", scale=1 / 1000),
        section("Vacuum, size and duplicates, for 1,000 messages a day", {
            "vacuum's buffer accesses": in_all_periods("vacuum_read"),
            "pages that it dirties": in_all_periods("vacuum_dirtied"),
            "most dead rows": peak("dead", 1000),
            "largest size, kB": peak("bytes", 1),
            "processed twice": in_all_periods("twice")})]
    if INBOXD.name in results:
        sections.append(render_memory(results[INBOXD.name]))
    return "\n".join(sections)


def render_memory(runs):
    """Checks the rule for memory against the measured sizes, and against the pages read."""
    def rule_bytes(run):
        filter_bytes = FILTER_BYTES_PER_MESSAGE * run["retention"]
        return run["per_day"] * (INDEX_BYTES_PER_MESSAGE + filter_bytes)

    def filter_bytes(run):
        retained = run["per_day"] * run["retention"]
        return [sample["filter_bytes"] / retained for sample in run["samples"]]

    def needed_bytes(run):
        return [sample["index_bytes"] + sample["filter_bytes"] for sample in run["samples"]]

    sizes = [
        ["a day's index, bytes for each of its messages",
         cell(list(map(peak("index_bytes", 1), runs)))],
        ["the filter, bytes for each retained message",
         cell([size for run in runs for size in filter_bytes(run)])],
        ["both together ÷ the rule",
         cell([size / rule_bytes(run) for run in runs for size in needed_bytes(run)])]]
    reads = [[period_name(used),
              cell([run["periods"][period]["buffer_bytes"] / rule_bytes(run) for run in runs]),
              cell(list(map(per_thousand(period, "read"), runs)))]
             for period, used in enumerate(runs[0]["periods"])]
    return "\n".join([
        markdown("inboxd's memory, over all days", ["measured"], sizes),
        markdown("inboxd's reads", ["shared_buffers ÷ the rule", "pages for 1,000 messages"],
                 reads)])


def render_nights(title, nights):
    labels = {"seconds": "the run that builds the filter, s",
              "longest_ms": "longest message meanwhile, ms",
              "control_ms": "longest message afterwards, ms",
              "memory_mb": "peak memory of the service, MB"}
    return markdown(title, [f"{len(nights)} nights"], [
        [label, cell([night[what] for night in nights])] for what, label in labels.items()])


def render_loads(title, loads):
    """A row for each load, and a column for each table. Its key does not change the column."""
    loads = {load: {name.split(", ")[-1]: turns for name, turns in by_table.items()}
             for load, by_table in loads.items()}
    names = list(dict.fromkeys(name for by_table in loads.values() for name in by_table))
    names.sort(key=lambda name: next(
        (place for place, table in enumerate(RIVALS) if table.name == name), -1))

    def figures(turns, what):
        return [turn[what] for turn in turns]

    def shares(by_table, name, base):
        if not {name, base} <= by_table.keys():
            return ""
        return ratios(figures(by_table[name], "rate"), figures(by_table[base], "rate"))

    def section(heading, what):
        return markdown(f"{title}: {heading}", names, [
            [load, *(cell(figures(by_table[name], what)) if name in by_table else ""
                     for name in names)] for load, by_table in loads.items()])

    base = names[0]
    pairs = [(name, base) for name in names[1:]]
    if SEARCHING_TRIGGER.name in names:
        pairs.append((INBOXD.name, SEARCHING_TRIGGER.name))
    return "\n".join([
        markdown(f"{title}: ratios of the rates", [" ÷ ".join(pair) for pair in pairs], [
            [load, *(shares(by_table, *pair) for pair in pairs)]
            for load, by_table in loads.items()]),
        section("messages a second", "rate"),
        section("the server's CPU time for a message, µs", "cpu_us"),
        section("p99, ms", "p99_ms")])


def render_speed(results, _folder):
    sections = []
    for retention, result in results.items():
        title = f"{result['messages']:,} messages in {retention} days"
        sections.append(render_loads(title, result["loads"]))
        if result["nights"]:
            sections.append(render_nights(f"{title}, at night", result["nights"]))
    return "\n".join(sections)
