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


def draw(path, title, height, commands):
    script = [f"set terminal svg size 900,{height} font 'sans-serif,13' noenhanced "
              "background 'white'", f'set multiplot title "{title}"', *commands, "unset multiplot"]
    path.write_bytes(subprocess.check_output(["gnuplot"], input="\n".join(script).encode()))


def place(left, right, bottom, top):
    """Starts a panel. Its edges are fractions of the picture."""
    return (f"reset; set tics nomirror; set margins at screen {left}, at screen {right}, "
            f"at screen {bottom}, at screen {top}")


def bars(panels, top, colour_of):
    """Panels side by side. Each maps the same names to the values of all runs."""
    left = 0.25  # the room for the names
    share = (1 - left) / len(panels)
    commands = []
    for index, (heading, runs) in enumerate(panels.items()):
        rows = [(f'"{name}"', median(values), min(values), max(values),
                 int(colour_of(name), 16), f'"{number(median(values))}"')
                for name, values in runs.items()]
        width = 1.4 * max(map(max, runs.values())) or 1
        commands += [
            place(left + index * share, left + (index + 0.9) * share, 0.03, top),
            "unset key; unset xtics; set border 2; set style fill solid",
            "unset ytics" if index else "set ytics scale 0",
            data("bars", rows), f'set title "{heading}"',
            f"plot [0:{width}] [{len(rows) - 0.5}:-0.5] "
            "$bars using ($2/2):0:($2/2):(0.33):5:ytic(1) notitle with boxxyerror lc rgb variable, "
            "$bars using 2:0:3:4 notitle with xerrorbars pointtype -1 lc 'black', "
            "$bars using 4:0:6 notitle with labels left offset 0.6,0"]
    return commands


def costs(path, title, panels):
    draw(path, title, 320, bars(panels, 0.78, lambda name: BLUE if "inboxd" in name else GREY))


def night(path, title, lines, panels):
    """Latencies above bars. A line has seconds since the start of the cleanup, and milliseconds."""
    colours = dict(zip(lines, cycle([BLUE, ORANGE, GREY])))
    commands = [place(0.09, 0.98, 0.47, 0.91), "set border 3; set grid ytics; set yrange [0:]",
                'set xlabel "seconds since the start of the nightly cleanup"',
                'set ylabel "p99 latency, ms"', 'set key title "table, shared_buffers"',
                "set arrow from 0, graph 0 to 0, graph 1 nohead dashtype 2"]
    drawn = []
    for index, (name, points) in enumerate(lines.items()):
        commands.append(data(f"line{index}", points))
        drawn.append(f'$line{index} with lines linewidth 2 lc rgb {colours[name]} title "{name}"')
    commands.append("plot " + ", ".join(drawn))
    draw(path, title, 500, commands + bars(panels, 0.25, colours.get))
