// Package peers runs a request on the Valkey front ends of all nodes and merges their results.
//
// It is best effort: a node that is unreachable, or whose release lacks the operation, contributes nothing.
package peers

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/limits"
)

// Op identifies a request. The values are part of the protocol between nodes.
type Op byte

// The requests that one node's Valkey front end can send to the others.
const (
	ReloadUsers Op = 1 + iota
	ListClients
	KillClients
	UnblockClient
	ListSubscriptions
	CountSubscribers
	PollMonitor
	ExchangeMasterNames
	SentinelPort
	ReloadConfig
)

// Item is one element of a result. Keys are unique within one node's result.
type Item struct{ Key, Value string }

// Handler computes one node's result. It runs once per page, so a handler with side effects must return at most PageBytes.
type Handler func(args [][]byte) []Item

// Transport sends a payload to the other nodes and returns the responses that arrive before ctx ends.
type Transport interface {
	Broadcast(ctx context.Context, payload []byte) [][]byte
}

const (
	// PageBytes bounds the keys and values of a response, unless it has a single item.
	PageBytes = 2 << 20
	// ArgumentBytesMax bounds the arguments of a request, so that they fit a frame together with a cursor.
	ArgumentBytesMax = limits.FrameBytesMax - limits.RememberedBytesMax - 1<<20
	// Timeout is how long a node may take for one page.
	Timeout = 2 * time.Second
)

// ErrTooLarge is returned for a request above ArgumentBytesMax.
var ErrTooLarge = errors.New("the arguments of a command that runs on all nodes may have 3 MiB in total")

// magic is the prefix of a request between nodes. No pub/sub broadcast begins with it.
const magic = "\x80\xff\xff\xff\xff\x0f"

// Group sends requests to the Valkey front ends of all nodes, including this one.
type Group struct {
	// Transport is nil if there are no other nodes.
	Transport Transport
	Handlers  map[Op]Handler
}

// All runs a request on every node, including this one, and returns the result items sorted by key.
func (g *Group) All(op Op, args ...[]byte) ([]Item, error) {
	items, err := g.Others(op, args...)
	if err != nil {
		return nil, err
	}
	return sorted(append(items, g.Handlers[op](args)...)), nil
}

// Others runs a request on every other node and returns the result items.
func (g *Group) Others(op Op, args ...[]byte) ([]Item, error) {
	var encoded []byte
	for _, arg := range args {
		encoded = codec.AppendBytes(encoded, arg)
	}
	if len(encoded) > ArgumentBytesMax {
		return nil, ErrTooLarge
	}
	if g.Transport == nil {
		return nil, nil
	}
	var all []Item
	for from := ""; ; {
		request := append(codec.AppendBytes(append([]byte(magic), byte(op)), from), encoded...)
		ctx, cancel := context.WithTimeout(context.Background(), Timeout)
		responses := g.Transport.Broadcast(ctx, request)
		cancel()
		// One cursor pages through the results of all nodes, so the merged page ends at the lowest last key of any truncated response.
		var page []Item
		next := ""
		for _, response := range responses {
			items, more := decodePage(response)
			page = append(page, items...)
			if more {
				if after := items[len(items)-1].Key + "\x00"; next == "" || after < next {
					next = after
				}
			}
		}
		if next <= from {
			return append(all, page...), nil
		}
		all, from = append(all, slices.DeleteFunc(page, func(it Item) bool { return it.Key >= next })...), next
	}
}

// IsRequest reports whether a broadcast from another node is a request of this package, to be passed to Serve.
func IsRequest(payload []byte) bool { return bytes.HasPrefix(payload, []byte(magic)) }

// Serve returns the response to another node's request.
func (g *Group) Serve(payload []byte) []byte {
	r := codec.Reader{Rest: bytes.TrimPrefix(payload, []byte(magic))}
	handler, from := g.Handlers[Op(r.Byte())], r.Text()
	var args [][]byte
	for len(r.Rest) > 0 {
		args = append(args, r.Bytes())
	}
	if r.Failed || handler == nil {
		return nil
	}
	response, size := []byte{0}, 0
	for _, it := range sorted(handler(args)) {
		if it.Key < from {
			continue
		}
		size += len(it.Key) + len(it.Value)
		if size > PageBytes && len(response) > 1 {
			response[0] = 1
			break
		}
		response = codec.AppendBytes(codec.AppendBytes(response, it.Key), it.Value)
	}
	return response
}

// decodePage decodes one page of a node's result. It returns no items for an empty or malformed response.
func decodePage(response []byte) (items []Item, more bool) {
	r := codec.Reader{Rest: response}
	more = r.Bool()
	for len(r.Rest) > 0 {
		items = append(items, Item{Key: r.Text(), Value: r.Text()})
	}
	if r.Failed || len(items) == 0 {
		return nil, false
	}
	return items, more
}

func sorted(items []Item) []Item {
	slices.SortFunc(items, func(a, b Item) int { return strings.Compare(a.Key, b.Key) })
	return items
}
