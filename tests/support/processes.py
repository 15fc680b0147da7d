"""Starts and stops the child processes of the Python test and benchmark scripts."""

import collections.abc
import os
import pathlib
import re
import signal
import subprocess
import sys

STOP_TIMEOUT_SECONDS = 60
# The number of lines of each log that a failure prints.
LOG_TAIL_LINES = 20


class Processes(collections.abc.Mapping):
    """Maps names to the `subprocess.Popen` objects that were started and not stopped since.

    Each name has a log file in `log_dir`, which collects the output of all its runs. The end of a
    `with` block kills the remaining processes. If the block failed, it also prints the last lines
    of each log.
    """

    def __init__(self, log_dir, log_prefix=""):
        self._log_dir = pathlib.Path(log_dir)
        self._log_prefix = log_prefix
        self._running = {}
        self._logs = set()

    def __getitem__(self, name):
        return self._running[name]

    def __iter__(self):
        # A copy, because another thread may start or stop a process meanwhile.
        return iter(list(self._running))

    def __len__(self):
        return len(self._running)

    def __enter__(self):
        return self

    def __exit__(self, _kind, error, _traceback):
        self.stop(*self)
        # `sys.exit` reports a failure with a message, and an interrupt with a number.
        is_failed_exit = isinstance(error, SystemExit) and isinstance(error.code, str)
        if is_failed_exit or isinstance(error, Exception):
            self._print_log_tails()

    def start(self, name, command, **options):
        """Starts a process and returns it.

        `options` go to `subprocess.Popen`. By default, the process has no input, and appends both
        of its streams to its log. An earlier process with this name must have exited.
        """
        if name in self:
            assert self[name].poll() is not None, f"{name} is still running"
            self.stop(name)
        self._logs.add(self.log_file(name))
        with open(self.log_file(name), "ab") as log:
            options = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log, **options}
            self._running[name] = subprocess.Popen([str(word) for word in command], **options)
        return self[name]

    def stop(self, *names, how=signal.SIGKILL):
        """Sends the signal `how` to all of the named processes, and then waits for their exits."""
        for name in names:
            self[name].send_signal(how)
        for name in names:
            self[name].wait(STOP_TIMEOUT_SECONDS)
            del self._running[name]

    def cpu_seconds(self, name):
        """Returns the user and system time of all threads of a process so far. Needs Linux."""
        stat = pathlib.Path(f"/proc/{self[name].pid}/stat").read_text()
        user_ticks, system_ticks = stat.rpartition(")")[2].split()[11:13]
        return (int(user_ticks) + int(system_ticks)) / os.sysconf("SC_CLK_TCK")

    def peak_mib(self, name):
        """Returns the most resident memory that a process has had so far. Needs Linux."""
        status = pathlib.Path(f"/proc/{self[name].pid}/status").read_text()
        return int(re.search(r"VmHWM:\s*(\d+)", status)[1]) / 1024

    def roles(self, name):
        """Returns the Raft roles that the runs with this name have logged, oldest first."""
        return re.findall(r" role changed from .* to (\w+)", self.log(name))

    def log_file(self, name):
        return self._log_dir / f"{self._log_prefix}{name}.log"

    def log(self, name):
        """Returns the output of all runs with this name."""
        return self.log_file(name).read_text(errors="replace")

    def _print_log_tails(self):
        for path in sorted(filter(pathlib.Path.exists, self._logs)):
            for line in path.read_text(errors="replace").splitlines()[-LOG_TAIL_LINES:]:
                print(f"{path.name}: {line}", file=sys.stderr)
