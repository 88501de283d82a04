// Package rafttest holds helpers shared by the tests of raft and its internal packages.
package rafttest

import (
	"time"

	"tercet.dev/tercet/engine/proto"
)

// Timeout limits every wait in a test. It only stops broken code from hanging, and asserts nothing about speed.
const Timeout = 2 * time.Minute

// Publish makes a publish of one message for each body.
func Publish(topic string, bodies ...string) []byte {
	p := &proto.Publish{Topic: topic}
	for _, b := range bodies {
		p.Messages = append(p.Messages, proto.NewMessage{ContentType: "text/plain", Retention: time.Hour, Body: []byte(b)})
	}
	return p.AppendTo(nil)
}

// Receive makes a receive with a lease of a minute.
func Receive(topic, group string, limit int) []byte {
	r := &proto.Receive{Topic: topic, Group: group, Max: limit, Visibility: time.Minute}
	return r.AppendTo(nil)
}

// Ack makes the acknowledgement of deliveries.
func Ack(topic, group string, ds ...proto.Delivery) []byte {
	s := &proto.Settle{Topic: topic, Group: group, Op: proto.Acknowledge}
	for _, d := range ds {
		s.Receipts = append(s.Receipts, d.Receipt)
	}
	return s.AppendTo(nil)
}
