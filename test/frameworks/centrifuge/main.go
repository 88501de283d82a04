// Command centrifuge runs a Centrifuge node on each Valkey address in its arguments. All publish to one
// channel with history, and each has a subscriber, which Centrifuge drops if it meets a gap in the offsets.
package main

import (
	"bytes"
	"context"
	"fmt"
	"log"
	"os"
	"sync"
	"time"

	"github.com/centrifugal/centrifuge"
)

const (
	channel                  = "news"
	publishers, publications = 4, 100
	payload                  = `"publication"`
)

// subscriber is the transport of a client that only counts publications.
type subscriber struct{ due *sync.WaitGroup }

func (subscriber) Name() string                                { return "test" }
func (subscriber) AcceptProtocol() string                      { return "" }
func (subscriber) Protocol() centrifuge.ProtocolType           { return centrifuge.ProtocolTypeJSON }
func (subscriber) ProtocolVersion() centrifuge.ProtocolVersion { return centrifuge.ProtocolVersion2 }
func (subscriber) Unidirectional() bool                        { return true }
func (subscriber) Emulation() bool                             { return false }
func (subscriber) DisabledPushFlags() uint64                   { return 0 }
func (subscriber) PingPongConfig() centrifuge.PingPongConfig   { return centrifuge.PingPongConfig{} }
func (s subscriber) Write(push []byte) error                   { return s.WriteMany(push) }

func (s subscriber) WriteMany(pushes ...[]byte) error {
	for _, push := range pushes {
		s.due.Add(-bytes.Count(push, []byte(payload)))
	}
	return nil
}

func (subscriber) Close(d centrifuge.Disconnect) error {
	log.Fatalf("a subscriber was disconnected: %s", d.Reason)
	return nil
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func start(address string, s subscriber) *centrifuge.Node {
	node, err := centrifuge.New(centrifuge.Config{})
	check(err)
	shard, err := centrifuge.NewRedisShard(node, centrifuge.RedisShardConfig{Address: address, ConnectTimeout: time.Minute, IOTimeout: time.Minute})
	check(err)
	broker, err := centrifuge.NewRedisBroker(node, centrifuge.RedisBrokerConfig{Shards: []*centrifuge.RedisShard{shard}})
	check(err)
	node.SetBroker(broker)
	check(node.Run())
	client, _, err := centrifuge.NewClient(centrifuge.SetCredentials(context.Background(), &centrifuge.Credentials{UserID: address}), node, s)
	check(err)
	client.Connect(centrifuge.ConnectRequest{})
	check(client.Subscribe(channel, centrifuge.WithPositioning(true)))
	return node
}

func main() {
	addresses := os.Args[1:]
	total := len(addresses) * publishers * publications
	var due sync.WaitGroup
	var nodes []*centrifuge.Node
	for _, address := range addresses {
		due.Add(total)
		nodes = append(nodes, start(address, subscriber{&due}))
	}
	for _, node := range nodes {
		for range publishers {
			due.Go(func() {
				for range publications {
					_, err := node.Publish(channel, []byte(payload), centrifuge.WithHistory(100, time.Minute))
					check(err)
					_, err = node.Publish("without history", []byte(payload))
					check(err)
				}
			})
		}
	}
	due.Wait()
	fmt.Println("each subscriber got", total)
}
