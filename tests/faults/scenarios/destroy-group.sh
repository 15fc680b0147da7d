# Fills all disks with the entries of one group, and destroys it while another group keeps writing.
#
#   destroy-group
#
# Runs the example `many_groups` with default options, on file systems with room for four log
# segments. The small group has entries in each segment, so destroying the large one frees none.
# Passes if:
# - The small group acknowledges a write within 15 s, and then 100 MiB more.
# - No process exits, no acknowledged write is lost, and no write is applied twice.

require python3 python3
[ -x "$programs/examples/many_groups" ] || abort "$programs/examples does not contain many_groups"

drive_members() { # prints the variables for the checks
  in_namespace "$client_ns" env PYTHONPATH="$script_dir/../support" \
    python3 -B - "$programs/examples/many_groups" "$peers" "$work_dir" "$grace_seconds" <<'PYTHON'
import itertools, subprocess, sys, threading, time
from processes import Processes

program, peers, work_dir, grace_seconds = sys.argv[1:]
processes = Processes(work_dir)
members = [
    processes.start(i, [program, me, peers, f"{work_dir}/data{i}/node"], text=True, bufsize=1,
                    stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=open(f"{work_dir}/{i}.err", "w"))
    for i, me in enumerate(peers.split(","), 1)]
acked, failed, last_ack, is_done = 0, 0, time.monotonic(), False

def request(member, line):
    members[member].stdin.write(line + "\n")
    return members[member].stdout.readline().strip()

def write_mib(group, account=0):
    return " has " in request(0, f"{group}/{account}{'x' * (1 << 20)} 1")

def write_until_done():
    global acked, failed, last_ack
    while not is_done:
        if " has " in request(1, "small/count 1"):
            acked, last_ack = acked + 1, time.monotonic()
        else:
            failed += 1
        time.sleep(0.01)

def seconds_until(condition, bound, description):
    start = time.monotonic()
    while not condition():
        assert time.monotonic() - start < bound + int(grace_seconds), f"timed out waiting until {description}"
        time.sleep(0.01)
    return round(time.monotonic() - start, 1)

[request(member, "list") for member in range(3)]
assert [request(2, f"create {group}") for group in ["small", "large"]] == ["done"] * 2
writer = threading.Thread(target=write_until_done, daemon=True)
writer.start()
print("first_write_seconds", seconds_until(lambda: acked > 0, 30, "the small group has a leader"), sep="=")
# With a small state, a snapshot would fit on the disk, and compaction would keep freeing the log.
new_accounts = itertools.count()
is_full = lambda: not write_mib("large", next(new_accounts)) and time.monotonic() - last_ack > 10
print("fill_seconds", seconds_until(is_full, 300, "the disks are full"), sep="=")
start = time.monotonic()
assert request(2, "destroy large") == "done"
seconds_until(lambda: last_ack > start, 15, "writes resume")
print(f"resume_seconds={last_ack - start:.1f}")
print(f"written_mib={sum(1 for _ in range(100) if write_mib('small'))}")
is_done = True
writer.join()
value = request(2, "small/count 0").removeprefix("small/count has ")
print(f"acked={acked} failed={failed} value={value if value.isdigit() else -1}")
print(f"running={sum(member.poll() is None for member in members)}")
PYTHON
}

begin_case "destroy the large group"
set_up_shared_host
for i in 1 2 3; do mount_disk "$i" 330M; done
results=$(drive_members) || fail "cannot fill the disks, destroy the group and write again"
eval "$results"
check_bound "the first write is acknowledged within 30 s: $first_write_seconds s" "$first_write_seconds <= 30"
check_bound "the disks fill up within 300 s: $fill_seconds s" "$fill_seconds <= 300"
check_bound "writes resume within 15 s: $resume_seconds s" "$resume_seconds <= 15"
check "100 MiB more are acknowledged: $written_mib" "$written_mib == 100"
check "no process exits: $running of 3 are running" "$running == 3"
log "  counter $value; $acked acknowledged, $failed rejected or unknown"
check "no acknowledged write is lost" "$value >= $acked"
check "no write is applied twice" "$value <= $acked + $failed"
