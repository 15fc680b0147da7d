package main

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"strconv"
	"strings"
	"time"
)

const timeout = time.Minute

// redisServers spreads the clients over the servers. Each client sends any key to its server.
type redisServers []string

func (servers redisServers) connect(i int) (client, func() int) {
	return dialRedis(servers[i%len(servers)]), anyKey
}

// redisCluster spreads the clients over the masters. As in `redis-benchmark --cluster`, each client
// sends only the keys of its master.
type redisCluster []master

type master struct {
	address string
	keys    []int32
}

func newRedisCluster(address string) redisCluster {
	connection := dialRedis(address)
	check(connection.write([]byte("*2\r\n$7\r\nCLUSTER\r\n$5\r\nNODES\r\n")))
	nodes, err := connection.readBulk()
	check(err)
	var masters redisCluster
	var owners [16384]int
	for line := range strings.Lines(string(nodes)) {
		fields := strings.Fields(line)
		if len(fields) <= 8 {
			continue
		}
		for _, slots := range fields[8:] {
			var first, last int
			_, err := fmt.Sscanf(slots, "%d-%d", &first, &last)
			check(err)
			for slot := first; slot <= last; slot++ {
				owners[slot] = len(masters)
			}
		}
		masters = append(masters, master{address: strings.Split(fields[1], "@")[0]})
	}
	var name []byte
	for key := range *keyCount {
		name = appendKey(name[:0], key)
		owner := &masters[owners[crc16(name)%16384]]
		owner.keys = append(owner.keys, int32(key))
	}
	return masters
}

func (masters redisCluster) connect(i int) (client, func() int) {
	it := masters[i%len(masters)]
	return dialRedis(it.address), func() int { return int(it.keys[rand.IntN(len(it.keys))]) }
}

// crc16 computes CRC-16/XMODEM, the hash of Redis Cluster.
func crc16(data []byte) (crc uint16) {
	for _, b := range data {
		crc ^= uint16(b) << 8
		for range 8 {
			crc = crc<<1 ^ crc>>15*0x1021
		}
	}
	return crc
}

type redisClient struct {
	connection net.Conn
	reader     *bufio.Reader
	buffer     []byte
}

func dialRedis(address string) *redisClient {
	connection, err := net.Dial("tcp", address)
	check(err)
	return &redisClient{connection: connection, reader: bufio.NewReaderSize(connection, 32<<10)}
}

func (c *redisClient) write(request []byte) error {
	c.buffer = request
	if err := c.connection.SetDeadline(time.Now().Add(timeout)); err != nil {
		return err
	}
	_, err := c.connection.Write(request)
	return err
}

func (c *redisClient) readBulk() ([]byte, error) {
	line, err := c.reader.ReadSlice('\n')
	if err != nil {
		return nil, err
	}
	length, err := strconv.Atoi(string(bytes.TrimSpace(line[1:])))
	if line[0] != '$' || err != nil || length < 0 {
		return nil, fmt.Errorf("expected a string, got %q", line)
	}
	c.buffer = append(c.buffer[:0], make([]byte, length+2)...)
	_, err = io.ReadFull(c.reader, c.buffer)
	return c.buffer[:length], err
}

func (c *redisClient) set(keys []int) error {
	request := c.buffer[:0]
	for _, key := range keys {
		request = appendKey(append(request, "*3\r\n$3\r\nSET\r\n$16\r\n"...), key)
		request = strconv.AppendInt(append(request, "\r\n$"...), int64(*valueBytes), 10)
		request = append(appendValue(append(request, "\r\n"...), key), "\r\n"...)
	}
	if err := c.write(request); err != nil {
		return err
	}
	for range keys {
		line, err := c.reader.ReadSlice('\n')
		if err != nil {
			return err
		}
		if string(line) != "+OK\r\n" {
			return fmt.Errorf("expected OK, got %q", line)
		}
	}
	return nil
}

func (c *redisClient) get(keys []int) error {
	request := c.buffer[:0]
	for _, key := range keys {
		request = append(appendKey(append(request, "*2\r\n$3\r\nGET\r\n$16\r\n"...), key), "\r\n"...)
	}
	if err := c.write(request); err != nil {
		return err
	}
	for _, key := range keys {
		value, err := c.readBulk()
		if err != nil {
			return err
		}
		if err := checkValue(key, value); err != nil {
			return err
		}
	}
	return nil
}
