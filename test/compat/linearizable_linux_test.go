//go:build !portable

package compat

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

// keyOp is a command about one key and its reply: SET and GET of a string, XADD and XLEN of a stream. SWAP is a transaction that
// has read the one value and written the other.
type keyOp struct {
	key, name, value string
	read             string
	// unsure is set for a SWAP of which nobody knows whether it was carried out.
	unsure bool
}

// keyModel is a key as one client alone would see it: the value of a string, the length of a stream.
var keyModel = porcupine.Model{
	Partition: func(history []porcupine.Operation) [][]porcupine.Operation {
		byKey := map[string][]porcupine.Operation{}
		for _, o := range history {
			key := o.Input.(keyOp).key
			byKey[key] = append(byKey[key], o)
		}
		var out [][]porcupine.Operation
		for _, ops := range byKey {
			out = append(out, ops)
		}
		return out
	},
	Init: func() any { return "" },
	Step: func(state, input, _ any) (bool, any) {
		was, op := state.(string), input.(keyOp)
		switch op.name {
		case "SET":
			return true, op.value
		case "XADD":
			return true, oneMore(was)
		case "SWAP":
			if op.read == was {
				return true, op.value
			}
			return op.unsure, was
		}
		return op.value == was, was
	},
}

// oneMore is the length of a stream that had this one.
func oneMore(length string) string {
	n, _ := strconv.Atoi(length)
	return strconv.Itoa(n + 1)
}

// TestLinearizable: strings and streams through all nodes, while the leader is killed, stands still through an election, and (in a
// campaign) has a disk that stalls, are as if one client after the other had used them: also for a read behind a write of its
// pipeline, a read in a transaction, and one that WATCH guards. watchInstants adds long pipelines and large reads.
func TestLinearizable(t *testing.T) {
	testenv.Integration(t)
	c, faults := faultyCluster(t)
	seed, begin := harness.Seed(t), time.Now()
	var mu sync.Mutex
	var history []porcupine.Operation
	stop := make(chan struct{})
	var clients sync.WaitGroup
	clients.Go(watchInstants(t, c, stop))
	for client := range 6 {
		clients.Go(func() {
			r := rand.New(rand.NewPCG(seed, uint64(client)))
			var k *conn
			defer func() {
				if k != nil {
					k.nc.Close()
				}
			}()
			pace := time.NewTicker(2 * time.Millisecond)
			defer pace.Stop()
			for n := 0; ; n++ {
				select {
				case <-stop:
					return
				case <-pace.C:
				}
				if k == nil {
					var err error
					if k, err = connect(c.Nodes[(client+n)%3].Valkey); err != nil {
						k = nil
						continue
					}
				}
				key, value := strconv.Itoa(r.IntN(4)), fmt.Sprintf("%d-%d", client, n)
				var did []porcupine.Operation
				var broken bool
				if r.IntN(3) == 0 {
					did, broken = k.swap(client, r.IntN(2) == 0, r.IntN(2) == 0, key, value, begin)
				} else {
					did, broken = k.timed(client, writeAndRead(r, key, value), begin)
				}
				mu.Lock()
				history = append(history, did...)
				mu.Unlock()
				if broken {
					k.nc.Close()
					k = nil
				}
			}
		})
	}
	more := func() {
		t.Helper()
		mu.Lock()
		before := len(history)
		mu.Unlock()
		harness.Until(t, time.Minute, "more commands", func() error {
			mu.Lock()
			defer mu.Unlock()
			if len(history) < before+600 {
				return errNotYet
			}
			return nil
		})
	}
	for round := range harness.Scale(2, 12) {
		more()
		faults[round%len(faults)](c.Leader(), more)
		c.WaitInSync(c.Zones()...)
	}
	more()
	close(stop)
	clients.Wait()
	if result := porcupine.CheckOperationsTimeout(keyModel, history, patience); result != porcupine.Ok {
		t.Errorf("%d commands: %s", len(history), result)
	}
}

// writeAndRead is a pipeline on one key: a write and a read, one of them, or two reads.
func writeAndRead(r *rand.Rand, key, value string) []keyOp {
	ops := []keyOp{{key: "string" + key, name: "SET", value: value}, {key: "string" + key, name: "GET"}}
	if r.IntN(2) == 0 {
		ops = []keyOp{{key: "stream" + key, name: "XADD"}, {key: "stream" + key, name: "XLEN"}}
	}
	switch r.IntN(4) {
	case 0:
		return ops[:1]
	case 1:
		return ops[1:]
	case 2:
		return []keyOp{ops[1], ops[1]}
	}
	return ops
}

// TestLinearizableNotices: the check finds a read that comes too late, and a write that is lost; what may have happened is no fault.
func TestLinearizableNotices(t *testing.T) {
	at := func(call, end int64, name, value string) porcupine.Operation {
		return porcupine.Operation{Input: keyOp{key: "k", name: name, value: value}, Call: call, Return: end}
	}
	swap := func(call, end int64, read, value string, unsure bool) porcupine.Operation {
		return porcupine.Operation{Input: keyOp{"k", "SWAP", value, read, unsure}, Call: call, Return: end}
	}
	for _, x := range []struct {
		name    string
		history []porcupine.Operation
		fine    bool
	}{
		{"in turn", []porcupine.Operation{at(1, 2, "SET", "a"), at(3, 4, "GET", "a")}, true},
		{"at once", []porcupine.Operation{at(1, 4, "SET", "a"), at(2, 3, "GET", "")}, true},
		{"stale", []porcupine.Operation{at(1, 2, "SET", "a"), at(3, 4, "GET", "")}, false},
		{"lost", []porcupine.Operation{at(1, 2, "XADD", ""), at(3, 4, "XADD", ""), at(5, 6, "XLEN", "1")}, false},
		{"swapped", []porcupine.Operation{at(1, 2, "SET", "a"), swap(3, 4, "a", "b", false), at(5, 6, "GET", "b")}, true},
		{"read too late", []porcupine.Operation{at(1, 2, "SET", "a"), at(3, 4, "SET", "b"), swap(5, 6, "a", "c", false)}, false},
		{"written between", []porcupine.Operation{at(1, 8, "SET", "b"), swap(2, 3, "", "a", false), at(4, 5, "GET", "b"), at(6, 7, "GET", "a")}, false},
		{"perhaps swapped", []porcupine.Operation{swap(1, math.MaxInt64, "a", "b", true), at(2, 3, "GET", ""), at(4, 5, "SET", "a"), at(6, 7, "GET", "b")}, true},
		{"unknown", []porcupine.Operation{at(1, math.MaxInt64, "XADD", ""), at(3, 4, "XLEN", ""), at(5, 6, "XLEN", "1")}, true},
	} {
		if got := porcupine.CheckOperations(keyModel, x.history); got != x.fine {
			t.Errorf("%s: %v", x.name, got)
		}
	}
}

// timed sends commands together and returns those that were or may have been carried out, and whether the connection broke.
func (k *conn) timed(client int, ops []keyOp, begin time.Time) (did []porcupine.Operation, broken bool) {
	lines := make([]string, len(ops))
	for i, op := range ops {
		lines[i] = op.name + " " + op.key
		switch op.name {
		case "SET":
			lines[i] += " " + op.value
		case "XADD":
			lines[i] += " * f v"
		}
	}
	call := int64(time.Since(begin))
	err := k.nc.SetDeadline(time.Now().Add(patience))
	if err == nil {
		err = k.send(lines...)
	}
	for _, op := range ops {
		var got string
		if err == nil {
			got, err = k.reply()
		}
		done := porcupine.Operation{ClientId: client, Input: op, Call: call, Return: int64(time.Since(begin))}
		writes := op.name == "SET" || op.name == "XADD"
		switch {
		case err == nil && !strings.HasPrefix(got, "-"):
			if !writes {
				op.value = absent(got)
				done.Input = op
			}
		case !writes || strings.Contains(got, "nothing was done"):
			continue
		default:
			done.Return = math.MaxInt64 // it may be carried out at any time, or never
		}
		did = append(did, done)
	}
	return did, err != nil
}

// absent makes one of the two ways to say that there is no key.
func absent(reply string) string {
	if reply == "nil" || reply == "0" {
		return ""
	}
	return reply
}

// swap reads a key and writes it: both in a transaction, or the read before it and guarded by WATCH. It returns what was or may
// have been carried out, and whether the connection broke.
func (k *conn) swap(client int, stream, watched bool, key, value string, begin time.Time) (did []porcupine.Operation, broken bool) {
	key, read, write := "string"+key, "GET", keyOp{name: "SET", value: value}
	if stream {
		key, read, write = "stream"+key[len("string"):], "XLEN", keyOp{name: "XADD"}
	}
	write.key = key
	lines := []string{"MULTI", read + " " + key, "SET " + key + " " + value, "EXEC"}
	if stream {
		lines[2] = "XADD " + key + " * f v"
	}
	now := func() int64 { return int64(time.Since(begin)) }
	add := func(op keyOp, call, end int64) {
		did = append(did, porcupine.Operation{ClientId: client, Input: op, Call: call, Return: end})
	}
	if err := k.nc.SetDeadline(time.Now().Add(patience)); err != nil {
		return nil, true
	}
	call := now()
	swap := keyOp{key: key, name: "SWAP"}
	if watched {
		replies, err := k.all("WATCH "+key, lines[1])
		if err != nil || replies[0] != "OK" || strings.HasPrefix(replies[1], "-") {
			return nil, true // the key may be watched: this connection is of no more use
		}
		swap.read = absent(replies[1])
		add(keyOp{key: key, name: read, value: swap.read}, call, now())
		lines = slices.Delete(lines, 1, 2)
	}
	replies, err := k.all(lines...)
	last := ""
	if err == nil {
		last = replies[len(replies)-1]
	}
	switch {
	case last == "nil", strings.Contains(last, "nothing was done"), strings.HasPrefix(last, "-EXECABORT"):
		return did, false
	case err != nil || strings.HasPrefix(last, "-"):
		// It may be carried out at any time, or never; and a watched one only while the key is what was read.
		if !watched {
			add(write, call, math.MaxInt64)
			return did, err != nil
		}
		swap.unsure = true
	case !watched:
		swap.read = absent(strings.Fields(strings.Trim(last, "[]"))[0])
	}
	swap.value = value
	if stream {
		swap.value = oneMore(swap.read)
	}
	end := now()
	if swap.unsure {
		end = math.MaxInt64
	}
	add(swap, call, end)
	return did, err != nil
}

// all sends commands together and returns their replies.
func (k *conn) all(lines ...string) ([]string, error) {
	if err := k.send(lines...); err != nil {
		return nil, err
	}
	replies := make([]string, len(lines))
	for i := range lines {
		var err error
		if replies[i], err = k.reply(); err != nil {
			return nil, err
		}
	}
	return replies, nil
}
