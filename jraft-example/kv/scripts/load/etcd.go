package main

import (
	"context"
	"errors"
	"fmt"
	"log"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
)

// etcd multiplexes all clients over one gRPC connection to the leader. That saves the hop from a
// follower, and lets gRPC send several requests with one system call.
type etcd struct{ kv pb.KVClient }

func newEtcd(addresses []string) etcd {
	for _, address := range addresses {
		connection, err := grpc.NewClient(address, grpc.WithTransportCredentials(insecure.NewCredentials()))
		check(err)
		status, err := pb.NewMaintenanceClient(connection).Status(context.Background(), &pb.StatusRequest{})
		check(err)
		if status.Leader == status.Header.MemberId {
			return etcd{pb.NewKVClient(connection)}
		}
		check(connection.Close())
	}
	log.Fatal("etcd has no leader")
	return etcd{}
}

func (e etcd) connect(int) (client, func() int) { return e, anyKey }

func putRequest(key int) *pb.PutRequest {
	value := make([]byte, 0, *valueBytes+8)
	return &pb.PutRequest{Key: appendKey(nil, key), Value: appendValue(value, key)}
}

// set writes several keys in one transaction, which only `fill` uses.
func (e etcd) set(keys []int) error {
	if len(keys) == 1 {
		_, err := e.kv.Put(context.Background(), putRequest(keys[0]))
		return err
	}
	var transaction pb.TxnRequest
	for _, key := range keys {
		put := &pb.RequestOp_RequestPut{RequestPut: putRequest(key)}
		transaction.Success = append(transaction.Success, &pb.RequestOp{Request: put})
	}
	_, err := e.kv.Txn(context.Background(), &transaction)
	return err
}

// get is linearizable, which is etcd's default.
func (e etcd) get(keys []int) error {
	if len(keys) != 1 {
		return errors.New("etcd has no pipelines")
	}
	key := appendKey(nil, keys[0])
	response, err := e.kv.Range(context.Background(), &pb.RangeRequest{Key: key})
	if err != nil {
		return err
	}
	if len(response.Kvs) != 1 {
		return fmt.Errorf("%s is missing", key)
	}
	return checkValue(keys[0], response.Kvs[0].Value)
}
