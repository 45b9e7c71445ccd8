"""Finds the guards of the source, and writes a copy of the checkout in which each can be switched off.

A guard is a call that syncs, or an `if` without `let` whose body returns, continues, breaks or fails. The search relies
on the layout that rustfmt gives to code.
"""

import hashlib
import re
import shutil
import subprocess
from collections import Counter
from dataclasses import dataclass

GUARDED = tuple(
    f"src/{prefix}"
    for prefix in [
        "auth/",
        "http/access/",
        "http/origin.rs",
        "http/session/",
        "rpc/handshake.rs",
        "rpc/secret.rs",
        "rpc/mac.rs",
        "state/apply.rs",
        "state/publish.rs",
        "state/topics/",
        "state/read/",
        "state/persist/",
        "storage/",
        "consensus/disk/",
        "node/write/",
        "node/stream/",
    ]
)

EXIT = re.compile(r"(return|continue|break)\b|(anyhow::)?bail!|Err\(")
ARGUMENTS = r"\((?:[^()]|\([^()]*\))*\)"
RECEIVER = rf"(?:[\w:]+(?:{ARGUMENTS})?\??\.)*(?:\w+::)*"
SYNC = re.compile(
    rf"{RECEIVER}\bsync_(?:all|data|dir|directory|files|segments){ARGUMENTS}(?:\.await)?|\([\w.]+\.sync\){ARGUMENTS}"
)


@dataclass(frozen=True, order=True)
class Guard:
    file: str
    line: int
    # The file, the function and the code. It has no line number, so that it survives unrelated edits.
    name: str
    is_sync: bool

    @property
    def id(self):
        return hashlib.sha256(self.name.encode()).hexdigest()[:12]


def write_copy(root, copy):
    """Returns the guards. Unchanged files of an earlier copy keep their dates, so that cargo compiles less."""
    listed = ["git", "-c", "safe.directory=*", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    names = subprocess.check_output(listed, cwd=root, text=True).split("\0")
    files = {name: (root / name).read_bytes() for name in names if (root / name).is_file()}

    for prefix in GUARDED:
        if not any(name.startswith(prefix) for name in files):
            raise FileNotFoundError(f"GUARDED in guards.py lists {prefix}, which doesn't exist")

    guards = []
    for name, content in files.items():
        if name.startswith(GUARDED) and name.endswith(".rs") and not re.search("tests|fuzz", name):
            source = SourceFile(name, content.decode())
            files[name] = source.add_switches().encode()
            guards += source.guards
    files["src/lib.rs"] += b'#[path = "../tests/mutants/switch.rs"]\nmod switch;\n'

    for path in list(copy.rglob("*")):
        if path.is_file() and str(path.relative_to(copy)) not in files:
            path.unlink()
    for name, content in files.items():
        path = copy / name
        if not path.exists() or path.read_bytes() != content:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(content)
            shutil.copymode(root / name, path)
    return sorted(guards)


class SourceFile:
    def __init__(self, name, text):
        self.name = name
        self.lines = text.split("\n")
        self.guards = []
        self.function = ""
        self.occurrences = Counter()

    def add_switches(self):
        skipped_until = -1
        for number, line in enumerate(self.lines):
            code = line.strip()
            if number <= skipped_until or code.startswith("//"):
                continue

            if code == "#[cfg(test)]" or re.search(r"\bconst fn\b", code):
                skipped_until = self.find(number, indent(line), r"^\s*}|[;,]$")
            elif function := re.search(r"\bfn (\w+)", code):
                self.function = function[1]
            else:
                if code.startswith("if ") and not code.endswith(("}", ",", ";")):
                    self.switch_condition(number)
                self.switch_syncs(number)
        return "\n".join(self.lines)

    def switch_condition(self, number):
        lines, depth = self.lines, indent(self.lines[number])
        opening = self.find(number, depth, r"{$")
        closing = self.find(opening + 1, depth, r"^\s*}")
        condition = " ".join(line.strip() for line in lines[number : opening + 1])
        body = [line.strip() for line in lines[opening + 1 : closing] if indent(line) == depth + 4]
        if re.search(r"\blet\b|=> {$", condition) or not any(map(EXIT.match, body)):
            return

        guard = self.add_guard(number, condition.removesuffix(" {"), is_sync=False)
        lines[opening] = f'{lines[opening][:-1]}) && crate::switch::is_on!("{guard.id}") {{'
        lines[number] = lines[number].replace("if ", "if (", 1)

    def switch_syncs(self, number):
        def switch(call):
            return f'crate::switch::sync!("{self.add_guard(number, call[0], is_sync=True).id}", {call[0]})'

        self.lines[number] = SYNC.sub(switch, self.lines[number])

    def add_guard(self, number, code, is_sync):
        name = f"{self.name}: {self.function}: {code}"
        self.occurrences[name] += 1
        if self.occurrences[name] > 1:
            name += f" ({self.occurrences[name]})"
        self.guards.append(Guard(self.name, number + 1, name, is_sync))
        return self.guards[-1]

    def find(self, start, depth, pattern):
        """The number of the next line that is indented by `depth`, and matches."""
        candidates = enumerate(self.lines[start:], start)
        return next(number for number, line in candidates if indent(line) == depth and re.search(pattern, line))


def indent(line):
    return len(line) - len(line.lstrip())
