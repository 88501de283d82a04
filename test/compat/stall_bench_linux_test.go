//go:build !portable

package compat

import (
	"context"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/resptest"
	"tercet.dev/tercet/test/harness"
)

// largeInput is what some Valkey clients send at once, each the same, after setup.
type largeInput struct {
	name            string
	setup, commands []string
	clients         int
	// fails is set if the last reply is an error.
	fails bool
}

func eval(source string, args ...string) string {
	return encode(append([]string{"EVAL", source, "0"}, args...)...)
}

func transaction(commands ...string) []string {
	return slices.Concat([]string{encode("MULTI")}, commands, []string{encode("EXEC")})
}

func largeInputs() []largeInput {
	million := eval("for i = 0, 999 do local m = {} for j = 1, 1000 do m[j] = 'member:' .. (i * 1000 + j) end redis.call('sadd', 'big', unpack(m)) end return 1")
	long := encode("SETRANGE", "s", "3000000", "x")
	var diffs []string
	for i := range 10 {
		diffs = append(diffs, encode("SDIFFSTORE", fmt.Sprint("copy", i), "big", "none"))
	}
	write := eval("local v = string.rep('v', 2^20) for i = 1, 256 do redis.call('set', 'v' .. i, v) end return 1")
	return []largeInput{
		{name: "multi-5000-setrange", commands: transaction(slices.Repeat([]string{long}, 5000)...)},
		{name: "multi-10-sdiffstore", setup: []string{million}, commands: transaction(diffs...)},
		{name: "1000-append", setup: []string{long}, commands: slices.Repeat([]string{encode("APPEND", "s", "x")}, 1000)},
		{name: "8-smembers", setup: []string{million}, commands: []string{encode("SMEMBERS", "big")}, clients: 8},
		{name: "copy-sort-sunionstore", setup: []string{million}, commands: []string{encode("COPY", "big", "copy"),
			encode("SORT", "big", "ALPHA", "STORE", "sorted"), encode("SUNIONSTORE", "union", "big", "copy")}},
		{name: "sha1hex-loop", commands: []string{eval("local s = string.rep('x', 2e8) while true do redis.sha1hex(s) end")}, fails: true},
		{name: "64MiB-value", commands: []string{encode("SET", "s", strings.Repeat("v", 64<<20)), encode("GET", "s")}},
		{name: "script-million-keys", commands: []string{eval("for i = 1, 1e6 do redis.call('hset', 'job:' .. i, 'data', i) end return 1")}},
		{name: "script-writes-256MiB", commands: []string{write}},
		{name: "script-returns-256MiB", setup: []string{write}, commands: []string{eval("local r = {} for i = 1, 256 do r[i] = redis.call('get', 'v' .. i) end return r")}},
	}
}

// sendAll sends encoded commands in one pipeline, and returns the start of the last reply.
func sendAll(addr string, commands []string) (last string, err error) {
	c, err := connect(addr)
	if err != nil {
		return "", err
	}
	defer c.nc.Close()
	c.nc.SetDeadline(time.Now().Add(10 * time.Minute))
	go func() {
		for _, command := range commands {
			io.WriteString(c.nc, command)
		}
	}()
	for i := 0; i < len(commands) && err == nil; i++ {
		last, err = c.reply()
	}
	return last[:min(len(last), 200)], err
}

// BenchmarkLargeInputs sends large Valkey commands to a follower, while one HTTP client at each node publishes and checks readiness every
// 10 ms. It reports the longest of those requests, the elections, and the largest resident memory of a node with --memory 512MiB.
func BenchmarkLargeInputs(b *testing.B) {
	for _, in := range largeInputs() {
		b.Run(in.name, func(b *testing.B) {
			c := harness.Start(b, harness.Options{Args: []string{"--memory", "512MiB"}})
			followers, leader := c.Followers()
			if reply, err := sendAll(followers[0].Valkey, in.setup); err != nil || strings.HasPrefix(reply, "-") {
				b.Fatal(reply, err)
			}
			before, err := leader.Cluster()
			if err != nil {
				b.Fatal(err)
			}
			slowest := probe(b, c)
			for b.Loop() {
				var clients sync.WaitGroup
				for range max(in.clients, 1) {
					clients.Go(func() {
						if reply, err := sendAll(followers[0].Valkey, in.commands); err != nil || strings.HasPrefix(reply, "-") != in.fails {
							b.Error(reply, err)
						}
					})
				}
				clients.Wait()
			}
			time.Sleep(5 * time.Second) // the measurement includes the checkpoint that follows
			b.ReportMetric(float64(slowest().Milliseconds()), "slowest-http-ms")
			after, err := leader.Cluster()
			if err != nil {
				b.Fatal(err)
			}
			b.ReportMetric(float64(after.Term-before.Term), "elections")
			peak := 0
			for _, n := range c.Up() {
				peak = max(peak, peakKiB(b, n.Process().PID))
			}
			b.ReportMetric(float64(peak>>10), "peak-MiB")
		})
	}
}

// probe publishes and checks readiness at every node until slowest is called.
func probe(b *testing.B, c *harness.Cluster) (slowest func() time.Duration) {
	ctx, stop := context.WithCancel(context.Background())
	nodes := c.Up()
	longest := make([]time.Duration, len(nodes))
	var probes sync.WaitGroup
	for i, n := range nodes {
		probes.Go(func() {
			client := n.NewClient()
			defer client.Close()
			for ; ctx.Err() == nil; time.Sleep(10 * time.Millisecond) {
				began := time.Now()
				if a := client.Publish(context.Background(), "probe", []byte("m"), nil); a.Status/100 != 2 {
					b.Errorf("a publish at %s: %v", n.ID, a.Answer)
				}
				published := time.Now()
				if err := n.Ready(); err != nil {
					b.Errorf("%s is not ready: %v", n.ID, err)
				}
				longest[i] = max(longest[i], published.Sub(began), time.Since(published))
			}
		})
	}
	return func() time.Duration {
		stop()
		probes.Wait()
		return slices.Max(longest)
	}
}

// peakKiB returns the most resident memory that a process has had.
func peakKiB(b testing.TB, pid int) int {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		b.Fatal(err)
	}
	n, _ := strconv.Atoi(string(regexp.MustCompile(`VmHWM:\s*(\d+)`).FindSubmatch(status)[1]))
	return n
}

// BenchmarkLargeReads sends six HGETALL of 600,000 fields at once, and reports the longest HTTP request meanwhile as
// the median of its rounds. The replies are not parsed, which would delay the probes.
func BenchmarkLargeReads(b *testing.B) {
	c := harness.Start(b, harness.Options{Args: []string{"--memory", "512MiB"}})
	followers, leader := c.Followers()
	fill := eval("for i = 0, 599 do local m = {} for j = 1, 2000 do m[j] = 'f' .. (i * 2000 + j) end redis.call('hset', 'big', unpack(m)) end return 1")
	if reply, err := sendAll(leader.Valkey, []string{fill}); reply != "1" {
		b.Fatal(reply, err)
	}
	for i, n := range []*harness.Node{followers[0], leader} {
		b.Run([]string{"follower", "leader"}[i], func(b *testing.B) {
			var rounds []time.Duration
			for b.Loop() {
				slowest := probe(b, c)
				var clients sync.WaitGroup
				for range 6 {
					k := resptest.Dial(b, n.Valkey)
					clients.Go(func() {
						_, _ = io.WriteString(k.Conn, encode("HGETALL", "big")+encode("QUIT"))
						if size, err := io.Copy(io.Discard, k.Conn); size < 10<<20 {
							b.Error(size, err)
						}
					})
				}
				clients.Wait()
				rounds = append(rounds, slowest())
			}
			slices.Sort(rounds)
			b.ReportMetric(float64(rounds[len(rounds)/2].Milliseconds()), "slowest-http-ms")
			b.ReportMetric(float64(rounds[len(rounds)-1].Milliseconds()), "worst-round-ms")
		})
	}
}
