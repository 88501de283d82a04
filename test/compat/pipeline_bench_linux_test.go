//go:build !portable

package compat

import (
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/test/harness"
)

// BenchmarkMixedPipeline times a pipeline of 2,000 commands at the leader and at a follower: all of one kind, or several
// kinds in turn.
func BenchmarkMixedPipeline(b *testing.B) {
	value := strings.Repeat("v", 100)
	kinds := map[string]func(key string) string{
		"SET": func(key string) string { return encode("SET", key, value) },
		"EVAL": func(key string) string {
			return encode("EVAL", "return redis.call('set', KEYS[1], ARGV[1])", "1", key, value)
		},
		"PUBLISH": func(key string) string { return encode("PUBLISH", key, value) },
		"GET":     func(key string) string { return encode("GET", key) },
		"XADD":    func(string) string { return encode("XADD", "s", "*", "f", value) },
		"XLEN":    func(string) string { return encode("XLEN", "s") },
		"XRANGE":  func(string) string { return encode("XRANGE", "s", "-", "+", "COUNT", "1") },
		"MULTI":   func(string) string { return encode("MULTI") },
		"EXEC":    func(string) string { return encode("EXEC") },
	}
	followers, leader := harness.Start(b, harness.Options{}).Followers()
	for _, at := range []struct{ name, addr string }{{"leader", leader.Valkey}, {"follower", followers[0].Valkey}} {
		for _, mix := range [][]string{{"SET"}, {"EVAL"}, {"SET", "EVAL"}, {"SET", "PUBLISH"}, {"GET"},
			{"XADD", "XLEN"}, {"XADD", "XRANGE"}, {"MULTI", "SET", "PUBLISH", "EXEC"}} {
			var pipeline strings.Builder
			const commands = 2000
			for i := range commands {
				pipeline.WriteString(kinds[mix[i%len(mix)]](fmt.Sprint("key:", i)))
			}
			b.Run(at.name+"/"+strings.Join(mix, "+"), func(b *testing.B) {
				c, err := connect(at.addr)
				if err != nil {
					b.Fatal(err)
				}
				defer c.nc.Close()
				for b.Loop() {
					c.nc.SetDeadline(time.Now().Add(time.Minute))
					go io.WriteString(c.nc, pipeline.String())
					for range commands {
						if reply, err := c.reply(); err != nil || strings.HasPrefix(reply, "-") {
							b.Fatal(reply, err)
						}
					}
				}
			})
		}
	}
}
