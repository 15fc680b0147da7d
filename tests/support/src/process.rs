//! Child processes of tests.
//!
//! A [`Process`] runs beside the test, such as a server. [`run`] waits for a program that ends by
//! itself, such as a command-line tool or a build.

use std::fs::File;
use std::io::{Read, Seek, SeekFrom, Write};
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Runs a program without input, and returns its output once it has exited.
///
/// There is no timeout, because a build or a simulation can take an hour. For a program that may
/// hang, use [`Process::wait_with_output`].
#[track_caller]
pub fn run(command: &mut Command) -> Output {
    match command.stdin(Stdio::null()).output() {
        Ok(output) => output,
        Err(error) => panic!("cannot run {command:?}: {error}"),
    }
}

/// A child process, which is killed on drop. If the test is failing at that time, the last lines of
/// the process's output are printed.
///
/// The output goes to files, so the process never blocks on a test that does not read it. Standard
/// input is a pipe that stays open until [`close_stdin`](Self::close_stdin). A server that exits at
/// the end of its input therefore does not outlive a test that is killed.
///
/// Each method that waits blocks the thread, and panics after two minutes.
#[derive(Debug)]
pub struct Process {
    child: Child,
    command_line: String,
    stdout: Capture,
    stderr: Capture,
    /// The bytes of `stdout` that were returned as lines.
    consumed_bytes: u64,
}

impl Process {
    /// Starts a process, and captures its standard output and standard error separately.
    #[track_caller]
    pub fn start(command: &mut Command) -> Self {
        let stdout = Capture::temporary();
        let stderr = Capture::temporary();
        command.stdout(stdout.writer()).stderr(stderr.writer());
        Self::spawn(command, stdout, stderr)
    }

    /// Starts a process that appends both of its streams to the file `log`, which can thus collect
    /// several runs of a server. [`stdout`](Self::stdout) returns only the output of this run.
    #[track_caller]
    pub fn start_with_log(command: &mut Command, log: &Path) -> Self {
        let log = Capture::appending_to(log);
        command.stdout(log.writer()).stderr(log.writer());
        Self::spawn(command, log, Capture::temporary())
    }

    /// Starts a process that writes both of its streams to `socket`. Nothing is captured.
    #[cfg(unix)]
    #[track_caller]
    pub fn start_with_socket(
        command: &mut Command,
        socket: impl Into<std::os::fd::OwnedFd>,
    ) -> Self {
        let socket = socket.into();
        command.stdout(socket.try_clone().unwrap()).stderr(socket);
        Self::spawn(command, Capture::temporary(), Capture::temporary())
    }

    #[track_caller]
    fn spawn(command: &mut Command, stdout: Capture, stderr: Capture) -> Self {
        let command_line = format!("{command:?}");
        match command.stdin(Stdio::piped()).spawn() {
            Ok(child) => Self { child, command_line, stdout, stderr, consumed_bytes: 0 },
            Err(error) => panic!("cannot start {command_line}: {error}"),
        }
    }

    /// Returns the process ID.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Writes a line to standard input.
    pub fn write_line(&mut self, line: &str) {
        let stdin = self.child.stdin.as_mut().expect("standard input must be open");
        stdin.write_all(format!("{line}\n").as_bytes()).unwrap();
    }

    /// Closes standard input.
    pub fn close_stdin(&mut self) {
        self.child.stdin = None;
    }

    /// Returns everything that the process has written to standard output so far.
    pub fn stdout(&self) -> String {
        self.stdout.text()
    }

    /// Returns everything that the process has written to standard error so far.
    pub fn stderr(&self) -> String {
        self.stderr.text()
    }

    /// Returns the next line of standard output, or `None` if that line is not complete yet.
    pub fn try_next_line(&mut self) -> Option<String> {
        let unread = self.stdout.read_from(self.consumed_bytes);
        let length = unread.iter().position(|byte| *byte == b'\n')?;
        self.consumed_bytes += length as u64 + 1;
        Some(String::from_utf8_lossy(&unread[..length]).into_owned())
    }

    /// Waits for the next line of standard output. Panics if the process exits first.
    #[track_caller]
    pub fn next_line(&mut self) -> String {
        self.wait_for_line(|_| true)
    }

    /// Skips lines of standard output until one satisfies `condition`, and returns that line.
    /// Panics if the process exits first.
    #[track_caller]
    pub fn wait_for_line(&mut self, condition: impl Fn(&str) -> bool) -> String {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            // Check this first, because the process may print the line and then exit.
            let exit_status = self.exit_status();
            while let Some(line) = self.try_next_line() {
                if condition(&line) {
                    return line;
                }
            }
            if let Some(status) = exit_status {
                panic!("{} ended without the expected line: {status}", self.command_line);
            }
            self.sleep_or_time_out(deadline, "print the expected line");
        }
    }

    /// Sends a signal, unless the process has exited. Does not wait for its effect.
    ///
    /// Windows has only [`Signal::Kill`], so a test that sends another must be ignored there.
    pub fn signal(&mut self, signal: Signal) {
        if self.exit_status().is_some() {
            return;
        }
        let name = match signal {
            Signal::Kill => return self.child.kill().unwrap(),
            Signal::Terminate => "TERM",
            Signal::Interrupt => "INT",
            Signal::HangUp => "HUP",
            Signal::Stop => "STOP",
            Signal::Continue => "CONT",
        };
        // `libc::kill` needs unsafe code.
        let script = format!("kill -s {name} {}", self.id());
        let output = run(Command::new("sh").args(["-c", &script]));
        assert!(output.status.success(), "{script}: {output:?}");
    }

    /// Sends SIGKILL, and waits for the exit. If the process had exited already, returns the status
    /// of that exit.
    pub fn kill(&mut self) -> ExitStatus {
        self.signal(Signal::Kill);
        self.child.wait().unwrap()
    }

    /// Returns the exit status, or `None` if the process is running.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().unwrap()
    }

    /// Waits for the process to exit. Standard input stays open.
    #[track_caller]
    pub fn wait(&mut self) -> ExitStatus {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            if let Some(status) = self.exit_status() {
                return status;
            }
            self.sleep_or_time_out(deadline, "exit");
        }
    }

    /// Closes standard input, waits for the process to exit, and returns all of its output.
    #[track_caller]
    pub fn wait_with_output(mut self) -> Output {
        self.close_stdin();
        let status = self.wait();
        Output { status, stdout: self.stdout.read_from(0), stderr: self.stderr.read_from(0) }
    }

    #[track_caller]
    fn sleep_or_time_out(&self, deadline: Instant, action: &str) {
        assert!(Instant::now() < deadline, "{} did not {action} in time", self.command_line);
        thread::sleep(POLL_INTERVAL);
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // The process may have exited already.
        drop(self.child.kill());
        drop(self.child.wait());
        if thread::panicking() {
            eprintln!("---- {}\n{}{}", self.command_line, self.stdout.tail(), self.stderr.tail());
        }
    }
}

/// A signal for [`Process::signal`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Signal {
    /// SIGKILL.
    Kill,
    /// SIGTERM.
    Terminate,
    /// SIGINT, which Ctrl-C sends.
    Interrupt,
    /// SIGHUP.
    HangUp,
    /// SIGSTOP, which pauses the process.
    Stop,
    /// SIGCONT, which resumes a paused process.
    Continue,
}

/// A file that receives the output of a process.
#[derive(Debug)]
struct Capture {
    writer: File,
    /// The same file, opened separately, so that a read does not move the cursor of the process.
    reader: Mutex<File>,
    /// The length of the file when the process started.
    start: u64,
}

impl Capture {
    fn temporary() -> Self {
        let file = tempfile::NamedTempFile::new().unwrap();
        let reader = Mutex::new(file.reopen().unwrap());
        Self { writer: file.into_file(), reader, start: 0 }
    }

    fn appending_to(path: &Path) -> Self {
        let writer = File::options().create(true).append(true).open(path).unwrap();
        let reader = File::open(path).unwrap();
        let start = reader.metadata().unwrap().len();
        Self { writer, reader: Mutex::new(reader), start }
    }

    fn writer(&self) -> File {
        self.writer.try_clone().unwrap()
    }

    /// Returns the output after its first `offset` bytes.
    fn read_from(&self, offset: u64) -> Vec<u8> {
        let mut reader = self.reader.lock();
        reader.seek(SeekFrom::Start(self.start + offset)).unwrap();
        let mut bytes = Vec::new();
        reader.read_to_end(&mut bytes).unwrap();
        bytes
    }

    fn text(&self) -> String {
        String::from_utf8_lossy(&self.read_from(0)).into_owned()
    }

    fn tail(&self) -> String {
        let text = self.text();
        let lines: Vec<&str> = text.split_inclusive('\n').collect();
        lines[lines.len().saturating_sub(TAIL_LINES)..].concat()
    }
}

/// The limit of each wait. Only a failing test waits this long.
const TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The number of lines of each stream that a failing test prints.
const TAIL_LINES: usize = 25;

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(script: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        command
    }

    #[test]
    #[cfg_attr(windows, ignore = "needs a Unix shell")]
    fn returns_only_complete_lines_and_keeps_streams_apart() {
        let mut process = Process::start(&mut shell("echo error >&2; printf 'one\\ntw'; cat"));
        assert_eq!(process.next_line(), "one");
        assert_eq!(process.try_next_line(), None);
        process.write_line("o");
        assert_eq!(process.next_line(), "two");
        let output = process.wait_with_output();
        assert_eq!(output.stdout, b"one\ntwo\n");
        assert_eq!(output.stderr, b"error\n");
    }

    #[test]
    #[should_panic(expected = "ended without the expected line")]
    #[cfg_attr(windows, ignore = "needs a Unix shell")]
    fn line_of_earlier_run_does_not_count() {
        let log = tempfile::NamedTempFile::new().unwrap();
        Process::start_with_log(&mut shell("echo ready"), log.path()).wait();
        Process::start_with_log(&mut shell("true"), log.path()).next_line();
    }

    #[test]
    #[cfg_attr(windows, ignore = "needs a Unix shell")]
    fn delivers_signal() {
        let script = "trap 'exit 7' TERM; echo ready; while sleep 0.01; do :; done";
        let mut process = Process::start(&mut shell(script));
        process.next_line();
        process.signal(Signal::Terminate);
        assert_eq!(process.wait().code(), Some(7));
    }

    #[test]
    #[cfg_attr(windows, ignore = "needs a Unix shell")]
    fn drop_kills_process() {
        let process = Process::start(Command::new("sleep").arg("600"));
        let mut probe = shell(&format!("kill -0 {}", process.id()));
        assert!(run(&mut probe).status.success());
        drop(process);
        assert!(!run(&mut probe).status.success());
    }
}
