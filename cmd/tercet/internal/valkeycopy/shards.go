package valkeycopy

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strconv"
	"strings"

	"github.com/valkey-io/valkey-go"

	"tercet.dev/tercet/compat/gateway"
)

// SCAN names no key, so a server never redirects it, and a client's list of nodes omits those that
// have failed. A scan therefore proves its own coverage. Before and after it, and on the same
// connection, the shard is asked for a missing key in each of its slots. Only a primary that holds
// the whole slot says 0: the reply is ASK while the slot migrates, and MOVED afterwards or from a
// replica. Unlike CLUSTER NODES, this needs no further permission.

const slotCount = 16384

var errUncovered = errors.New("cannot read all 16,384 slots; wait until the failover or resharding has ended")

// eachShard calls read with a connection to each primary, and fails unless together they held all
// keys that match. The connection is never redialled, because a cursor is valid on one server only.
func (s *side) eachShard(ctx context.Context, match string, read func(valkey.DedicatedClient) error) error {
	return s.use(func(c valkey.Client) error {
		var probes map[int]string
		if s.cluster && !s.tercet { // Tercet has one shard
			probes = probeKeys(c.B(), literalPrefix(match))
		}
		if c.Mode() != valkey.ClientModeCluster {
			err := readShard(ctx, c, slices.Collect(maps.Values(probes)), read)
			if refusedWith(err, "MOVED") {
				return errors.New("--upstream-mode single reaches only a part of this cluster: leave the flag out")
			}
			return err
		}
		owners, err := s.slotOwners(ctx, c)
		if err != nil {
			return err
		}
		for _, addr := range distinct(owners) {
			var own []string
			for slot, key := range probes {
				if owners[slot] == addr {
					own = append(own, key)
				}
			}
			shard, err := s.dialShard(addr)
			if err == nil {
				err = readShard(ctx, shard, own, read)
				shard.Close()
			}
			if Unavailable(err) {
				return fmt.Errorf("%w: shard %s: %w", errUncovered, addr, err)
			} else if err != nil {
				return err
			}
		}
		return nil
	})
}

func distinct(addresses []string) []string {
	// Most repeat their neighbour, which is cheaper to find than to sort.
	return slices.Compact(slices.Sorted(slices.Values(slices.Compact(slices.Clone(addresses)))))
}

// dialShard returns a client of one server: that at addr, or with "" the side's own.
func (s *side) dialShard(addr string) (valkey.Client, error) {
	target := s.target
	target.Mode = gateway.Single
	if addr != "" {
		target.Addr, target.Others = addr, nil
	}
	return target.Dial()
}

func readShard(ctx context.Context, shard valkey.Client, probes []string, read func(valkey.DedicatedClient) error) error {
	conn, release := shard.Dedicate()
	defer release()
	if err := probe(ctx, conn, probes); err != nil {
		return err
	}
	if err := read(conn); err != nil {
		return err
	}
	return probe(ctx, conn, probes)
}

func probe(ctx context.Context, conn valkey.DedicatedClient, keys []string) error {
	ctx, cancel := context.WithTimeout(ctx, replyTimeout)
	defer cancel()
	for batch := range slices.Chunk(keys, batchElements) {
		commands := make([]valkey.Completed, len(batch))
		for i, key := range batch {
			commands[i] = conn.B().Exists().Key(key).Build()
		}
		for i, reply := range conn.DoMulti(ctx, commands...) {
			if err := reply.Error(); refusedWith(err, "NOPERM") {
				return fmt.Errorf("checking a slot with EXISTS %q: %w; begin --match with a prefix that the user may read", batch[i], err)
			} else if err != nil {
				return err
			}
		}
	}
	return nil
}

// slotOwners returns the address of each slot's primary.
func (s *side) slotOwners(ctx context.Context, c valkey.Client) ([]string, error) {
	ctx, cancel := context.WithTimeout(ctx, replyTimeout)
	defer cancel()
	rows, err := c.Do(ctx, c.B().ClusterSlots().Build()).ToArray()
	if err != nil {
		return nil, fmt.Errorf("CLUSTER SLOTS: %w", err)
	}
	owners := make([]string, slotCount)
	for _, row := range rows {
		var primary []valkey.ValkeyMessage
		parts, _ := row.ToArray()
		if len(parts) > 2 {
			primary, _ = parts[2].ToArray()
		}
		if len(primary) < 2 {
			continue // its slots stay without an owner
		}
		first, _ := parts[0].AsInt64()
		last, _ := parts[1].AsInt64()
		host, _ := primary[0].ToString()
		port, _ := primary[1].AsInt64()
		if host == "" || host == "?" {
			host, _, _ = net.SplitHostPort(s.target.Addr)
		}
		addr := net.JoinHostPort(host, strconv.FormatInt(port, 10))
		for slot := max(first, 0); slot <= min(last, slotCount-1); slot++ {
			owners[slot] = addr
		}
	}
	if slot := slices.Index(owners, ""); slot >= 0 {
		return nil, fmt.Errorf("%w: slot %d has no primary", errUncovered, slot)
	}
	return owners, nil
}

// probeKeys returns an unused key for each slot that can hold keys with the prefix. They begin with
// it, to stay within ACL patterns.
func probeKeys(b valkey.Builder, prefix string) map[int]string {
	slots := slotCount
	if _, rest, _ := strings.Cut(prefix, "{"); strings.IndexByte(rest, '}') > 0 {
		slots = 1 // a hash tag
	}
	keys := make(map[int]string, slots)
	for n := int64(0); len(keys) < slots; n++ {
		key := prefix + temporaryMark + "slot-" + strconv.FormatInt(n, 36)
		keys[slotOf(b, key)] = key
	}
	return keys
}

func slotOf(b valkey.Builder, key string) int {
	get := b.Get().Key(key).Build()
	return int(get.Slot()) % slotCount // the upper bits are the client's flags
}

// literalPrefix returns the text with which all keys that match a pattern begin.
func literalPrefix(match string) string { return match[:strings.IndexAny(match+"*", `*?[\`)] }
