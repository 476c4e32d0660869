"""Turns raw figures into Markdown and plots. A cell is the median of all runs, and their range."""
from statistics import mean, median

import plots
from days import SNAPSHOT_DAYS
from tables import INBOXD, INBOXD_V7, ORDINARY, ORDINARY_V7, SMALL_DELETES

RATIOS = (INBOXD, ORDINARY), (INBOXD, SMALL_DELETES), (INBOXD_V7, ORDINARY_V7)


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


def per_thousand(counter, snapshot=False):
    def figure(run):
        periods = [run["snapshot"]] if snapshot else run["usual"].values()
        return mean(1000 * used.get(counter, 0) / used["messages"] for used in periods)
    return figure


def peak(what, scale, snapshot=False):
    """The highest sample, divided by the messages of a day."""
    return lambda run: scale / run["per_day"] * max(
        sample[what] for sample in run["samples"] if sample["day"] >= run["measured_from"]
        and (sample["day"] >= run["snapshot_from"]) == snapshot)


def wal(minutes):
    return lambda run: run["usual"][minutes]["wal"] / run["usual"][minutes]["messages"]


def vacuum_columns(snapshot):
    return {"pages that vacuum reads": per_thousand("vacuum_read", snapshot),
            "pages that it dirties": per_thousand("vacuum_dirtied", snapshot),
            "most dead rows": peak("dead", 1000, snapshot),
            "largest size, kB": peak("bytes", 1, snapshot)}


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

    def series(what, scale):
        return {name: [(sample["day"], sample[what] * scale) for sample in runs[-1]["samples"]]
                for name, runs in results.items() if "UUIDv7" not in name}

    last = results[ORDINARY.name][-1]
    intervals = list(last["usual"])
    plots.bars(folder / "costs.svg", "For 1,000 messages, over whole days (median and range)", {
        "pages that vacuum reads": values(per_thousand("vacuum_read")),
        f"kB of WAL, {intervals[0]} min checkpoints": values(wal(intervals[0])),
        "pages that inserts read": values(per_thousand("read"))})
    vacuum = [section("Vacuum and size, for 1,000 messages a day", vacuum_columns(False))]
    if last["snapshot"]:
        vacuum.append(section("The same, with a snapshot open on two of four days",
                              vacuum_columns(True)))
        plots.lines(
            folder / "days.svg",
            f"{last['per_day']:,} messages a day. A snapshot is open on each grey day",
            {"dead rows, thousands": series("dead", 1e-3), "size, MB": series("bytes", 1e-6)},
            shaded=(last["snapshot_from"], last["snapshot_from"] + SNAPSHOT_DAYS))
    return "\n".join([
        *vacuum,
        section("Bytes of WAL for each message, by the time between checkpoints",
                {f"{minutes} minutes": wal(minutes) for minutes in intervals}),
        section("Reads and duplicates, for 1,000 messages",
                {"pages that inserts read": per_thousand("read"),
                 "pages that the cleanup reads": per_thousand("cleanup_read"),
                 "processed twice": per_thousand("twice")})])


def render_nights(title, nights):
    labels = {"seconds": "the run that builds the filter, s",
              "longest_ms": "longest message meanwhile, ms",
              "control_ms": "longest message in as much time afterwards, ms",
              "memory_mb": "peak memory of the service, MB"}
    columns = {}
    for name, is_copy in ("filter copied", True), ("built from all days", False):
        if some := [night for night in nights if night["is_copy"] == is_copy]:
            columns[f"{name}, {len(some)} of {len(nights)} nights"] = some
    return markdown(title, columns, [
        [label, *(cell([night[what] for night in some]) for some in columns.values())]
        for what, label in labels.items()])


def render_speed(results, folder):
    sections, panels = [], {}
    for retention, result in results.items():
        title = f"{result['messages']:,} messages in {retention} days"
        rows, panels[title] = [], {}
        for name, runs in result["loads"].items():
            panels[title][name] = [rival["rate"] / base["rate"] for base, rival in runs]
            bases, rivals = zip(*runs)
            rows.append([name, cell(panels[title][name]),
                         *(cell([turn[what] for turn in turns])
                           for what in ("rate", "p99_ms", "cpu_us") for turns in (rivals, bases))])
        share, other = f"share of the {result['base']}'s rate", result["base"].split()[0]
        sections.append(markdown(title, [
            share, "messages/s", other, "p99, ms", other, "CPU time, µs", other], rows))
        if result["nights"]:
            sections.append(render_nights(f"{title}, at night", result["nights"]))
    plots.bars(folder / "speed.svg", f"{share.capitalize()} (median and range)", panels)
    return "\n".join(sections)
