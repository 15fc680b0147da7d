# Rolls out broken and fixed releases of a StoredApp, with kills and power losses after each.
#
#   faulty-app [rows | sqlite]      default: both, in turn
#
# The commands use clocks and random numbers, and some fail or panic. Clients write continuously,
# and later retry each command. The releases are one with a bug, its fix without a new version, a
# migration that fails, the rollback, and a migration that succeeds. Each is followed by 20 SIGKILLs
# and a power loss of all members. Passes if:
# - the members have equal databases after each release;
# - the database holds exactly the acknowledged commands, and the migration once;
# - each retry gets its original reply or error.

require python3 python3
[ "$groups" = 1 ] || abort "this scenario supports only one group"

[ $# -gt 0 ] || set -- rows sqlite
for store in "$@"; do
  begin_case "$store"
  set_up_shared_host
  for i in 1 2 3; do mount_disk "$i" 2G; done
  in_namespace "$client_ns" "$programs/faulty-app" run "$work_dir" --store "$store" --kills 100 \
    --power-loss "$(printf '. %q; work_dir=%q; shut_down_disks; remount_disks' "$script_dir/lib.sh" "$work_dir")"
  check "the databases are equal, the sums are exact, and retries get their original outcome" "$? == 0"
  for i in 1 2 3; do cp "$work_dir/data$i/node/server.log" "$work_dir/$i.err"; done
done
