// One dragonboat process with one or more shards, the default Pebble log, and a state machine
// that counts entries. With --worker it is driven by `jraft-bench app`; otherwise the leader
// generates load, as in peers.sh.
package main

import (
	"encoding/binary"
	"errors"
	"flag"
	"io"
	"slices"
	"time"

	"jraft/peers/load"

	"github.com/lni/dragonboat/v4"
	"github.com/lni/dragonboat/v4/client"
	"github.com/lni/dragonboat/v4/config"
	"github.com/lni/dragonboat/v4/logger"
	sm "github.com/lni/dragonboat/v4/statemachine"
)

const firstShard = 1

var (
	shards = flag.Uint64("groups", 1, "number of shards")
	// Under load, dragonboat drops some requests that a follower forwards. Their callers are idle
	// until the timeout, so a long timeout would lower its throughput.
	timeout = flag.Duration("timeout", 500*time.Millisecond, "timeout of a proposal or read")
)

var errUnknown = errors.New("proposal did not complete")

type counter struct{ n uint64 }

func (c *counter) Update(sm.Entry) (sm.Result, error) { c.n++; return sm.Result{Value: c.n}, nil }
func (c *counter) Lookup(any) (any, error)            { return c.n, nil }
func (c *counter) Close() error                       { return nil }
func (c *counter) SaveSnapshot(w io.Writer, _ sm.ISnapshotFileCollection, _ <-chan struct{}) error {
	return binary.Write(w, binary.LittleEndian, c.n)
}
func (c *counter) RecoverFromSnapshot(r io.Reader, _ []sm.SnapshotFile, _ <-chan struct{}) error {
	return binary.Read(r, binary.LittleEndian, &c.n)
}

func main() {
	isWorker := flag.Bool("worker", false, "serve the requests of `jraft-bench app` on stdin")
	isTuned := flag.Bool("tuned", false, "use one log shard and one execution shard instead of 16")
	args := load.Parse()
	if args.Self == "" {
		serve(nil, nil)
		return
	}
	for _, name := range []string{"dragonboat", "raft", "rsm", "transport", "logdb", "config", "settings"} {
		logger.GetLogger(name).SetLevel(logger.ERROR)
	}
	// Ticks of 100 ms give the same 1 s election timeout as the other libraries.
	hostConfig := config.NodeHostConfig{
		WALDir: args.Dir, NodeHostDir: args.Dir, RaftAddress: args.Self, RTTMillisecond: 100,
	}
	if *isTuned {
		hostConfig.Expert = config.GetDefaultExpertConfig()
		hostConfig.Expert.LogDB.Shards, hostConfig.Expert.Engine.ExecShards = 1, 1
	}
	host := load.Must(dragonboat.NewNodeHost(hostConfig))
	members := map[uint64]dragonboat.Target{}
	for i, peer := range args.Peers {
		members[uint64(i+1)] = peer
	}
	id := uint64(slices.Index(args.Peers, args.Self) + 1)
	// StartReplica holds a lock of the NodeHost throughout, so concurrent calls would not be faster.
	for shard := uint64(firstShard); shard <= *shards; shard++ {
		load.Check(host.StartReplica(members, false,
			func(uint64, uint64) sm.IStateMachine { return &counter{} },
			config.Config{ReplicaID: id, ShardID: shard, ElectionRTT: 10, HeartbeatRTT: 1, CheckQuorum: true}))
	}
	isLeader := func(shard uint64) bool {
		leader, _, isKnown, err := host.GetLeaderID(shard)
		return err == nil && isKnown && leader == id
	}
	if *isWorker {
		serve(host, isLeader)
		return
	}
	session := host.GetNoOPSession(firstShard)
	load.Run(args, func() bool { return isLeader(firstShard) }, func(data []byte) error {
		err := propose(host, session, data)
		if err != nil {
			time.Sleep(time.Millisecond)
		}
		return err
	})
}

func propose(host *dragonboat.NodeHost, session *client.Session, data []byte) error {
	state, err := host.Propose(session, data, *timeout)
	if err != nil {
		return err
	}
	defer state.Release()
	if result := <-state.ResultC(); !result.Completed() {
		return errUnknown
	}
	return nil
}
