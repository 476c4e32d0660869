"""Draws SVG files with gnuplot."""
import subprocess
from itertools import cycle
from statistics import median

BLUE, ORANGE, GREY = "0x0072b2", "0xd55e00", "0xb0b7bf"


def number(value):
    """`1,234`, `12`, `1.2` or `0.12`"""
    return f"{value:,.{0 if value >= 10 or not value else 1 if value >= 2 else 2}f}"


def data(name, rows):
    return "\n".join([f"${name} << END", *(" ".join(map(str, row)) for row in rows), "END"])


def draw(path, height, commands):
    script = [f"set terminal svg size 900,{height} font 'sans-serif,13' noenhanced "
              "background 'white'", "set tics nomirror", *commands, "unset multiplot"]
    path.write_bytes(subprocess.check_output(["gnuplot"], input="\n".join(script).encode()))


def bars(path, title, panels):
    """Panels side by side. Each maps the same names to the values of all runs."""
    commands = [f'set multiplot layout 1,{len(panels)} title "{title}" '
                "margins 0.21,0.98,0.03,0.78 spacing 0.03",
                "unset key; unset xtics; set border 2; set ytics scale 0; set style fill solid"]
    for heading, runs in panels.items():
        rows = [(f'"{name}"', median(values), min(values), max(values),
                 int(BLUE if "inboxd" in name else GREY, 16), f'"{number(median(values))}"')
                for name, values in runs.items()]
        width = 1.35 * max(map(max, runs.values())) or 1
        commands += [
            data("bars", rows), f'set title "{heading}"',
            f"plot [0:{width}] [{len(rows) - 0.5}:-0.5] "
            "$bars using ($2/2):0:($2/2):(0.33):5:ytic(1) with boxxyerror lc rgb variable, "
            "$bars using 2:0:3:4 with xerrorbars pointtype -1 lc 'black', "
            "$bars using 4:0:6 with labels left offset 0.6,0",
            "unset ytics"]
    draw(path, 320, commands)


def latencies(path, title, lines):
    """Each line is a list of seconds since the start of the cleanup, and milliseconds."""
    commands = [f'set title "{title}"', "set border 3; set grid ytics; set logscale y",
                "set key below", 'set xlabel "seconds since the start of the nightly cleanup"',
                'set ylabel "p99 latency, ms"',
                "set arrow from 0, graph 0 to 0, graph 1 nohead dashtype 2"]
    others, drawn = cycle([ORANGE, GREY]), []
    for index, (name, points) in enumerate(lines.items()):
        commands.append(data(f"line{index}", points))
        colour = BLUE if "inboxd" in name else next(others)
        drawn.append(f'$line{index} with lines linewidth 2 lc rgb {colour} title "{name}"')
    draw(path, 380, [*commands, "plot " + ", ".join(drawn)])
