package compat

import (
	"bytes"
	"fmt"
	"io"
	"strings"
	"syscall"
	"testing"
	"time"

	"tercet.dev/tercet/raft/nodetest"
)

// BenchmarkPipeline is XADD of 1 KiB through the port of a cluster of one node, one client with pipelines of some length: what
// the processor has to do for each, the client's part and the log's included.
func BenchmarkPipeline(b *testing.B) {
	for _, depth := range []int{1, 16, 100} {
		b.Run(fmt.Sprint(depth), func(b *testing.B) {
			_, addr := start(b, Options{Backend: nodetest.Start(b, 1)[0]})
			c := dial(b, addr)
			c.nc.SetDeadline(time.Time{})
			c.do("XADD", "k", "*", "body", "first")
			pipeline := bytes.Repeat(encodeCommand("XADD", "k", "*", "body", strings.Repeat("x", 1<<10)), depth)
			replies := make([]byte, 64<<10)
			b.ReportAllocs()
			used := processorTime(b)
			for b.Loop() {
				if _, err := c.nc.Write(pipeline); err != nil {
					b.Fatal(err)
				}
				for lines := 0; lines < 2*depth; {
					n, err := c.nc.Read(replies)
					if err != nil {
						b.Fatal(err, io.ErrUnexpectedEOF)
					}
					lines += bytes.Count(replies[:n], []byte("\r\n"))
				}
			}
			b.ReportMetric(float64((processorTime(b)-used).Nanoseconds())/float64(b.N*depth), "cpu-ns/XADD")
		})
	}
}

// BenchmarkConsume is a message's way through a group: ten at a time are added, read by a consumer that already waits for them, and
// acknowledged.
func BenchmarkConsume(b *testing.B) {
	const n = 10
	_, addr := start(b, Options{Backend: nodetest.Start(b, 1)[0]})
	publisher, consumer := dial(b, addr), dial(b, addr)
	publisher.nc.SetDeadline(time.Time{})
	consumer.nc.SetDeadline(time.Time{})
	consumer.do("XGROUP", "CREATE", "k", "g", "0", "MKSTREAM")
	pipeline := bytes.Repeat(encodeCommand("XADD", "k", "*", "body", strings.Repeat("x", 1<<10)), n)
	b.ReportAllocs()
	used := processorTime(b)
	for b.Loop() {
		ack := []string{"XACK", "k", "g"}
		for added := false; len(ack) < n+3; added = true {
			consumer.send("XREADGROUP", "GROUP", "g", "c", "COUNT", "100", "BLOCK", "10000", "STREAMS", "k", ">")
			if !added {
				if _, err := publisher.nc.Write(pipeline); err != nil {
					b.Fatal(err)
				}
			}
			// Entries are *2, the ID with its length, and the fields.
			parts := strings.Split(consumer.reply(), "|")
			for i := 2; i < len(parts); i++ {
				if parts[i-2] == "*2" && strings.Contains(parts[i], "-") {
					ack = append(ack, parts[i])
				}
			}
		}
		if got := consumer.do(ack...); got != ":10" {
			b.Fatalf("XACK: %s", got)
		}
		for range n {
			publisher.reply()
		}
	}
	b.ReportMetric(float64((processorTime(b)-used).Nanoseconds())/float64(b.N*n), "cpu-ns/message")
}

func processorTime(b *testing.B) time.Duration {
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		b.Fatal(err)
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}
