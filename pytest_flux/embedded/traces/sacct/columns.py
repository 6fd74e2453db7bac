"""The columns of sacct, the values that each can hold, and the header line that names them (sacct(1))."""

from __future__ import annotations

import csv
import re
from typing import NamedTuple

from pytest_flux.protocol.errors import ProtocolError

PROCESSORS = ("ReqCPUS", "NCPUS", "AllocCPUS")
NODES = ("NNodes", "AllocNodes", "ReqNodes")
TRES = ("AllocTRES", "ReqTRES")
USED = frozenset(
    (
        *("JobID", "JobIDRaw", "User", "Partition", "State", "Submit", "Start", "End", "Suspended"),
        *("Elapsed", "ElapsedRaw", "Timelimit", "TimelimitRaw", *PROCESSORS, *NODES, *TRES),
    )
)
"""The columns that a replay reads. The others only help to align a row."""

TIMESTAMP = r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d[\d:.+Z-]*"
_DATE = rf"{TIMESTAMP}|\d+|Unknown|None"
_TIME = r"(?:\d+-)?\d+(?::\d+){1,2}(?:\.\d+)?|INVALID"
_LIMIT = "|(?i:UNLIMITED|Partition_Limit|INVALID)|"
_AMOUNT = r"(?:\d[\d.]*[KMGTP]?[cn?]?)?"
_PER_TASK = ("Pages", "RSS", "VMSize", "DiskRead", "DiskWrite")
_USAGE = [f"TRESUsage{way}{what}" for way in ("In", "Out") for what in ("Ave", "Max", "Min", "Tot")]

_PATTERNS = {
    r"\d+(?:_(?:\d+|\[[^\]\n]*\]?)|\+\d+)?(?:\.[\w+]+)?": ("JobID", "JobIDRaw"),
    _DATE: ("Submit",),
    f"{_DATE}|": ("Eligible", "Start", "End"),
    _TIME: ("Elapsed", "Suspended", "CPUTime"),
    f"{_TIME}|": (
        "AveCPU",
        "MinCPU",
        "SystemCPU",
        "TotalCPU",
        "UserCPU",
        "Planned",
        "PlannedCPU",
        "Reserved",
        "ResvCPU",
    ),
    _TIME + _LIMIT: ("Timelimit",),
    r"\d+" + _LIMIT: ("TimelimitRaw",),
    r"\d+": ("ElapsedRaw", "CPUTimeRAW"),
    r"(?:\d+:\d+)?": ("ExitCode", "DerivedExitCode"),
    r"[A-Z][A-Z_]+\+?(?: by \d+)?": ("State",),
    _AMOUNT: (
        *(*PROCESSORS, *NODES, "NTasks", "Priority", "UID", "GID", "AssocID", "DBIndex", "QOSRAW", "WCKeyID"),
        *("ReqMem", "ReservationId", "Restarts", "SegmentSize", "PlannedCPURAW", "ResvCPURAW", "AveCPUFreq"),
        *("ConsumedEnergy", "ConsumedEnergyRaw", "MinCPUTask"),
        *(name for what in _PER_TASK for name in (f"Ave{what}", f"Max{what}", f"Max{what}Task")),
    ),
    r"(?:[\w/:.-]+=\S*)?": (*TRES, *_USAGE, *(f"{name}{of}" for name in _USAGE for of in ("Node", "Task"))),
    "(?s:.*)": (
        *(
            "User",
            "Group",
            "Account",
            "Cluster",
            "Partition",
            "QOS",
            "QOSREQ",
            "NodeList",
            "Flags",
            "Layout",
            "Reason",
        ),
        *("BlockID", "FailedNode", "McsLabel", "Reservation", "SLUID", "ReqGRES", "AllocGRES", "MinCPUNode"),
        *(f"ReqCPUFreq{what}" for what in ("", "Min", "Max", "Gov")),
        *(f"Max{what}Node" for what in _PER_TASK),
    ),
}
_PATTERN_OF = {name: pattern for pattern, names in _PATTERNS.items() for name in names}
_FREE_TEXT = (
    *("JobName", "Comment", "AdminComment", "SystemComment", "Constraints", "SubmitLine", "WorkDir", "Extra"),
    *("StdIn", "StdOut", "StdErr", "Container", "Licenses", "WCKey"),
)
_LISTS = frozenset(("Partition", "NodeList", "Flags", "QOSREQ", "ReqGRES", "AllocGRES"))
"""Like the TRES columns, these separate their items with commas."""
_NAMES = {name.lower(): name for name in (*_PATTERN_OF, *_FREE_TEXT)}
_ANY_NAME = re.compile("|".join(sorted(_NAMES, key=len, reverse=True)), re.IGNORECASE)
_LONGEST_HEADER = 10_000


class Column(NamedTuple):
    """A column. ``pattern`` is None for free text, which can contain delimiters and newlines.

    If ``is_list``, the value can contain the delimiter, and each item matches the pattern.
    """

    name: str
    pattern: re.Pattern[str] | None
    is_list: bool = False


class Header:
    """The columns of a dump, and the delimiter between them."""

    def __init__(self, names: list[str], delimiter: str, *, is_csv: bool) -> None:
        self.names = names
        self.delimiter = delimiter
        self.columns = [_column(name, delimiter) for name in names]
        self._is_csv = is_csv

    def split(self, line: str) -> list[str]:
        """Split a line at the delimiter. sacct quotes nothing, but a spreadsheet that saved the dump does."""
        cells = line.split(self.delimiter)
        if self._is_csv and '"' in line:
            unquoted = _unquote(line, self.delimiter)
            cells = unquoted if len(unquoted) == len(self.names) else cells
        if self.delimiter == "," and len(cells) > len(self.names):
            # Slurm's own lists, such as the job 7_[1,3] or the nodes n[1,3].
            whole = re.split(r",(?![^\[\]]*\])", line)
            cells = whole if len(whole) == len(self.names) else cells
        return [cell.strip() for cell in cells]

    def check(self) -> None:
        """Raise ProtocolError if a column that a replay needs is missing."""
        present = set(self.names)
        needed = {
            "JobID (or JobIDRaw)": present & {"JobID", "JobIDRaw"},
            "Submit": "Submit" in present,
            "NCPUS (or AllocCPUS, ReqCPUS, AllocTRES)": present & {*PROCESSORS, *TRES},
            "Elapsed (or Start and End)": present & {"Elapsed", "ElapsedRaw"} or present >= {"Start", "End"},
        }
        if missing := [name for name, found in needed.items() if not found]:
            raise ProtocolError(f"no column {', '.join(missing)}: add it to sacct's --format")


def parse_header(line: str) -> Header | None:
    """Return the header if the line is one, and not a title, a row or a pasted command line.

    The delimiter is a single space for sacct's default, fixed-width layout.
    """
    if len(line) > _LONGEST_HEADER or re.search(r"(?:^|\s)--?[a-zA-Z]", line):
        return None
    between = {text.strip('" ') for text in _ANY_NAME.split(line)[1:-1]}
    candidates = sorted({*between, *re.findall(r'[^\w" ]+', line)} - {""}, key=lambda text: (len(text), text))
    best: list[str] = []
    chosen, most = "", 1
    for delimiter in (*candidates, " "):
        cells = line.split() if delimiter == " " else _unquote(line, delimiter) or line.split(delimiter)
        names = [_NAMES.get(re.sub(r'[ _"]', "", cell.lower()), cell.strip()) for cell in cells]
        known = sum(name.lower() in _NAMES for name in names)
        if known > most and 3 * known > sum(map(bool, names)):
            best, chosen, most = names, delimiter, known
    if not {"JobID", "JobIDRaw", "Submit"} & set(best):
        return None
    return Header(best, chosen, is_csv=len(chosen) == 1 and (chosen in ",;\t" or '"' in line))


def _column(name: str, delimiter: str) -> Column:
    if name and name not in _PATTERN_OF:
        # An unknown column may hold anything. Assuming so can make a row ambiguous, but never misaligns it.
        return Column(name, None)
    is_list = delimiter == "," and (name in _LISTS or "TRES" in name)
    # A column without a name is the end of a line of --parsable, or a spreadsheet's row number.
    return Column(name, re.compile(_PATTERN_OF.get(name, r"\d*"), re.ASCII), is_list)


def _unquote(line: str, delimiter: str) -> list[str]:
    """Split a line by the rules of CSV. Return no cells if it is not valid CSV."""
    if len(delimiter) != 1:
        return []
    try:
        return next(csv.reader([line], delimiter=delimiter, skipinitialspace=True, strict=True), [])
    except csv.Error, ValueError:
        return []
