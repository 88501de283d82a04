package main

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"tercet.dev/tercet/bench"
)

const (
	listClients     = 50
	listElementSize = 100
)

// listWorkload says what each client sends, in a loop.
type listWorkload struct {
	name, title string
	commands    func(client int, push, pop string) []string
}

var listWorkloads = []listWorkload{
	{"push", "LPUSH", func(_ int, push, _ string) []string { return []string{push} }},
	{"alternate", "LPUSH, then BRPOP", func(_ int, push, pop string) []string { return []string{push, pop} }},
	{"workers", "half LPUSH, half BRPOP", func(client int, push, pop string) []string { return []string{[]string{push, pop}[client%2]} }},
}

// listsTable is `peers lists`: operations per second on one list, in Tercet and in Valkey with WAIT 2 after each, in alternating runs.
func listsTable(ctx context.Context, o options) error {
	dir, err := os.MkdirTemp(o.dir, "tercet-peers-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	h := newHost()
	defer h.close()
	own, err := allSystems(o.bin)[0].start(ctx, h, dir+"/tercet")
	if err != nil {
		return err
	}
	defer own.stop()
	peer, err := redis{program: "valkey-server"}.start(ctx, h, dir+"/valkey")
	if err != nil {
		return err
	}
	defer peer.stop()
	cluster := own.(*tercetCluster)
	fmt.Printf("%s\n%s\n%d clients on one list, elements of %d bytes; medians, and the range of the rounds\n\n", own.version(), peer.version(), listClients, listElementSize)
	fmt.Println("| workload | Tercet, operations/s | Valkey, operations/s | ratio |\n|---|---|---|---|")
	for _, w := range listWorkloads {
		if o.lines != "" && !strings.Contains(","+o.lines+",", ","+w.name+",") {
			continue
		}
		var ours, theirs, ratios []float64
		for round := range cmp.Or(o.rounds, 3) {
			leader, err := cluster.leader(ctx)
			if err != nil {
				return err
			}
			run := listRun{w, fmt.Sprint(w.name, round), cmp.Or(o.warmup, time.Second), cmp.Or(o.measure, 4*time.Second)}
			a, errOwn := run.rate(ctx, cluster.valkey[leader], 0)
			b, errPeer := run.rate(ctx, peer.(*redisCluster).addrs[0], redisReplicas)
			if err := errors.Join(errOwn, errPeer); err != nil {
				return err
			}
			ours, theirs, ratios = append(ours, a), append(theirs, b), append(ratios, a/b)
		}
		fmt.Printf("| %s | %s | %s | %s |\n", w.title, spreadOf(ours).text(bench.FormatCount), spreadOf(theirs).text(bench.FormatCount), spreadOf(ratios).text(ratioText))
	}
	return nil
}

type listRun struct {
	listWorkload
	key              string
	warmup, duration time.Duration
}

// rate returns the pushes and successful pops per second. With replicas, each is sent together with a WAIT for that many.
func (r listRun) rate(ctx context.Context, addr string, replicas int) (float64, error) {
	push, pop := respCommand("LPUSH", r.key, strings.Repeat("x", listElementSize)), respCommand("BRPOP", r.key, "0.2")
	if replicas > 0 {
		wait := respCommand("WAIT", strconv.Itoa(replicas), "0")
		push, pop = push+wait, pop+wait
	}
	from := time.Now().Add(r.warmup)
	until := from.Add(r.duration)
	var done atomic.Int64
	clients, ctx := errgroup.WithContext(ctx)
	for i := range listClients {
		clients.Go(func() error {
			conn, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
			if err != nil {
				return err
			}
			defer conn.Close()
			conn.SetDeadline(until.Add(time.Minute))
			replies, commands := bufio.NewReader(conn), r.commands(i, push, pop)
			for n := 0; ctx.Err() == nil; n++ {
				if _, err := conn.Write([]byte(commands[n%len(commands)])); err != nil {
					return err
				}
				served, err := readListReply(replies)
				if err == nil && replicas > 0 {
					_, err = readListReply(replies)
				}
				now := time.Now()
				if err != nil || now.After(until) {
					return err
				}
				if served && now.After(from) {
					done.Add(1)
				}
			}
			return ctx.Err()
		})
	}
	err := clients.Wait()
	return float64(done.Load()) / r.duration.Seconds(), err
}

// readListReply reads an integer, a null array, or BRPOP's key and element, which hold no line ends. It reports false for null.
func readListReply(r *bufio.Reader) (served bool, err error) {
	line, err := r.ReadSlice('\n')
	switch {
	case err != nil:
		return false, err
	case line[0] == '-':
		return false, errors.New(strings.TrimSpace(string(line)))
	case line[0] == ':' || line[1] == '-':
		return line[0] == ':', nil
	}
	for i := 0; i < 4 && err == nil; i++ {
		_, err = r.ReadSlice('\n')
	}
	return true, err
}
