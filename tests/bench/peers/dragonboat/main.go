// One process of a dragonboat group with one shard, the default Pebble log, and a state machine
// that counts entries.
package main

import (
	"encoding/binary"
	"errors"
	"io"
	"slices"
	"time"

	"jraft/peers/load"

	"github.com/lni/dragonboat/v4"
	"github.com/lni/dragonboat/v4/config"
	sm "github.com/lni/dragonboat/v4/statemachine"
)

const shard = 1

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
	args := load.Parse()
	// Ticks of 100 ms give the same 1 s election timeout as the other libraries.
	host := load.Must(dragonboat.NewNodeHost(config.NodeHostConfig{
		WALDir: args.Dir, NodeHostDir: args.Dir, RaftAddress: args.Self, RTTMillisecond: 100,
	}))
	members := map[uint64]dragonboat.Target{}
	for i, peer := range args.Peers {
		members[uint64(i+1)] = peer
	}
	id := uint64(slices.Index(args.Peers, args.Self) + 1)
	load.Check(host.StartReplica(members, false,
		func(uint64, uint64) sm.IStateMachine { return &counter{} },
		config.Config{ReplicaID: id, ShardID: shard, ElectionRTT: 10, HeartbeatRTT: 1, CheckQuorum: true}))
	session := host.GetNoOPSession(shard)
	isLeader := func() bool {
		leader, _, isKnown, err := host.GetLeaderID(shard)
		return err == nil && isKnown && leader == id
	}
	load.Run(args, isLeader, func(data []byte) error {
		request, err := host.Propose(session, data, 10*time.Second)
		if err != nil {
			time.Sleep(time.Millisecond)
			return err
		}
		defer request.Release()
		if result := <-request.ResultC(); !result.Completed() {
			return errors.New("proposal did not complete")
		}
		return nil
	})
}
