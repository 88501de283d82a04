package gateway

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/valkey-io/valkey-go"

	"tercet.dev/tercet/compat"
	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/internal/sys/descriptors"
)

// A Target is the upstream to which a node's Valkey port forwards commands.
var _ compat.Upstream = Target{}

// Session implements compat.Upstream. It returns an authenticated connection to the primary, or to the shard at addr.
func (t Target) Session(ctx context.Context, addr string, version, database int) (net.Conn, error) {
	if database >= 0 {
		t.Database = database
	}
	nc, err := descriptors.Dial(ctx, func() (net.Conn, error) {
		return dialTCP(ctx, cmp.Or(addr, t.Addr), &net.Dialer{KeepAlive: 15 * time.Second}, t.TLS)
	})
	if err != nil {
		return nil, err
	}
	if deadline, ok := ctx.Deadline(); ok {
		_ = nc.SetDeadline(deadline)
	}
	if err := t.login(ctx, nc, version); err != nil {
		nc.Close()
		return nil, err
	}
	return nc, nc.SetDeadline(time.Time{})
}

// Login implements compat.Upstream.
func (t Target) Login(ctx context.Context) (args []string, again time.Duration, err error) {
	switch {
	case t.IAM != nil:
		c, err := t.IAM.Token(ctx)
		if err != nil {
			return nil, 0, err
		}
		return []string{"AUTH", t.IAM.User, c}, iamRelogin, nil
	case t.Username != "":
		return []string{"AUTH", t.Username, t.Password}, 0, nil
	case t.Password != "":
		return []string{"AUTH", t.Password}, 0, nil
	}
	return nil, 0, nil
}

func (t Target) login(ctx context.Context, nc net.Conn, version int) error {
	auth, _, err := t.Login(ctx)
	if err != nil {
		return err
	}
	var commands [][]string
	if auth != nil {
		commands = append(commands, auth)
	}
	if version == 3 {
		commands = append(commands, []string{"HELLO", "3"})
	}
	if t.Database > 0 {
		commands = append(commands, []string{"SELECT", strconv.Itoa(t.Database)})
	}
	return exchange(nc, commands)
}

// exchange sends commands and waits for their replies. It returns the first error reply as an error. The connection must have no other
// replies outstanding.
func exchange(nc net.Conn, commands [][]string) error {
	var out resp.Buffer
	for _, c := range commands {
		out.Array(len(c))
		for _, a := range c {
			out.String(a)
		}
	}
	if _, err := nc.Write(out.B); err != nil {
		return err
	}
	var scan resp.Scanner
	var buf []byte
	for left := len(commands); left > 0; {
		switch n, err := scan.Reply(buf); {
		case err != nil:
			return err
		case n == 0:
			buf = slices.Grow(buf, 4096)
			if n, err = nc.Read(buf[len(buf):cap(buf)]); err != nil {
				return err
			}
			buf = buf[:len(buf)+n]
		case buf[0] == '-':
			return errors.New(string(buf[1 : n-2]))
		default:
			buf, left = buf[n:], left-1
		}
	}
	return nil
}

// withNode runs f with a temporary connection to t.Addr alone, even in cluster mode.
func (t Target) withNode(f func(valkey.Client) error) error {
	t.Mode = Single
	c, err := t.Dial()
	if err != nil {
		return err
	}
	defer c.Close()
	return f(c)
}

// KeyTable implements compat.Upstream.
func (t Target) KeyTable(ctx context.Context) (table map[string]compat.UpstreamCommand, err error) {
	err = t.withNode(func(c valkey.Client) error {
		rows, err := c.Do(ctx, c.B().Arbitrary("COMMAND").ReadOnly()).ToArray()
		if err != nil {
			return fmt.Errorf("COMMAND: %w", err)
		}
		table = make(map[string]compat.UpstreamCommand, 2*len(rows))
		return readCommands(table, rows)
	})
	return table, err
}

// readCommands reads COMMAND's rows, and those of subcommands within them.
func readCommands(table map[string]compat.UpstreamCommand, rows []valkey.ValkeyMessage) error {
	for _, row := range rows {
		parts, err := row.ToArray()
		if err != nil || len(parts) < 6 {
			return fmt.Errorf("COMMAND returned a row of %d parts: %w", len(parts), err)
		}
		name, err := parts[0].ToString()
		if err != nil {
			return err
		}
		flags, err := parts[2].AsStrSlice()
		if err != nil {
			return err
		}
		var u compat.UpstreamCommand
		own := false
		for _, f := range flags {
			u.NoMulti = u.NoMulti || f == "no_multi"
			u.Waits = u.Waits || f == "blocking" && !strings.HasPrefix(strings.ToLower(name), "wait") // newer servers flag WAIT and WAITAOF as blocking, but they wait for no client
			u.ReadOnly = u.ReadOnly || f == "readonly"
			u.Writes = u.Writes || f == "write" || f == "may_replicate"
			own = own || f == "noscript" || f == "blocking" || f == "pubsub" || f == "movablekeys"
		}
		var first, last, step int
		for i, p := range map[int]*int{1: &u.Arity, 3: &first, 4: &last, 5: &step} {
			n, err := parts[i].AsInt64()
			if err != nil {
				return err
			}
			*p = int(n)
		}
		// COMMAND includes a command's routing tips from Redis 7.0 on.
		if len(parts) > 7 {
			tips, err := parts[7].AsStrSlice()
			if err != nil {
				return err
			}
			for _, tip := range tips {
				switch name, value, _ := strings.Cut(tip, ":"); name {
				case "request_policy":
					u.Everywhere = value == "all_shards" || value == "all_nodes"
				case "response_policy":
					u.Fold = value
				}
			}
		}
		// Before Redis 7.0, COMMAND has no key specifications, so derive one from the first and last key positions.
		if len(parts) <= 8 && first > 0 {
			if last > 0 {
				last -= first
			}
			u.Keys = []compat.UpstreamKeys{{First: first, Last: last, Step: step, Read: true, Write: !u.ReadOnly}}
		}
		if len(parts) > 8 {
			specs, err := parts[8].ToArray()
			if err != nil {
				return err
			}
			for _, spec := range specs {
				k, ok, err := readKeys(spec)
				if err != nil {
					return fmt.Errorf("COMMAND on the keys of %s: %w", name, err)
				}
				if ok {
					u.Keys = append(u.Keys, k)
				}
			}
		}
		u.Sessionless = len(u.Keys) > 0 && !own
		table[strings.ToLower(name)] = u
		if len(parts) > 9 {
			under, err := parts[9].ToArray()
			if err != nil {
				return err
			}
			if err := readCommands(table, under); err != nil {
				return err
			}
		}
	}
	return nil
}

// readKeys parses one key specification from COMMAND. ok is false for an unknown type of specification.
func readKeys(spec valkey.ValkeyMessage) (k compat.UpstreamKeys, ok bool, err error) {
	all, err := spec.AsMap()
	if err != nil {
		return k, false, err
	}
	flags := all["flags"]
	does, err := flags.AsStrSlice()
	for _, f := range does {
		switch strings.ToLower(f) {
		case "access":
			k.Read = true
		case "insert", "update", "delete":
			k.Write = true
		}
	}
	var says map[string]valkey.ValkeyMessage
	part := func(name string) (kind string) {
		whole := all[name]
		both, err1 := whole.AsMap()
		t, s := both["type"], both["spec"]
		kind, err2 := t.ToString()
		var err3 error
		says, err3 = s.AsMap()
		err = errors.Join(err, err1, err2, err3)
		return kind
	}
	number := func(name string) int {
		m := says[name]
		n, err1 := m.AsInt64()
		err = errors.Join(err, err1)
		return int(n)
	}
	switch part("begin_search") {
	case "index":
		k.First = number("index")
	case "keyword":
		k.First = number("startfrom")
		word := says["keyword"]
		text, err1 := word.ToString()
		k.Keyword, err = strings.ToLower(text), errors.Join(err, err1)
	default:
		return k, false, err
	}
	switch part("find_keys") {
	case "range":
		k.Last, k.Step = number("lastkey"), number("keystep")
	case "keynum":
		k.Counted, k.Count, k.Skip, k.Step = true, number("keynumidx"), number("firstkey"), number("keystep")
	default:
		return k, false, err
	}
	return k, true, err
}

// Shards implements compat.Upstream.
func (t Target) Shards(ctx context.Context, known []string) ([]compat.UpstreamShard, error) {
	if t.Mode == Single {
		return nil, nil
	}
	var first error
	for _, addr := range append([]string{t.Addr}, known...) {
		t.Addr, t.Others = addr, nil
		shards, err := t.shards(ctx)
		if err == nil {
			return shards, nil
		}
		first = cmp.Or(first, err)
	}
	return nil, first
}

func (t Target) shards(ctx context.Context) (shards []compat.UpstreamShard, err error) {
	err = t.withNode(func(c valkey.Client) error {
		info, err := c.Do(ctx, c.B().Arbitrary("INFO").ReadOnly()).ToString()
		if err != nil {
			return err
		}
		if modeOf(parseInfo(info)) != Cluster {
			if t.Mode == Cluster {
				return fmt.Errorf("%s is not in cluster mode", t)
			}
			return nil
		}
		rows, err := c.Do(ctx, c.B().ClusterSlots().Build()).ToArray()
		if err != nil {
			return fmt.Errorf("CLUSTER SLOTS: %w", err)
		}
		if shards, err = readSlots(rows, t.Addr); err == nil && len(shards) == 0 {
			return fmt.Errorf("no shard of %s has a slot", t)
		}
		return err
	})
	return shards, err
}

// readSlots parses CLUSTER SLOTS: rows of first slot, last slot, primary and replicas. A primary without a host name is on the host that
// was asked.
func readSlots(rows []valkey.ValkeyMessage, asked string) ([]compat.UpstreamShard, error) {
	at := make(map[string]int)
	var shards []compat.UpstreamShard
	for _, row := range rows {
		parts, err := row.ToArray()
		if err != nil || len(parts) < 3 {
			return nil, fmt.Errorf("CLUSTER SLOTS returned a row of %d parts: %w", len(parts), err)
		}
		first, err1 := parts[0].AsInt64()
		last, err2 := parts[1].AsInt64()
		node, err3 := parts[2].ToArray()
		if err := errors.Join(err1, err2, err3); err != nil || len(node) < 2 {
			return nil, fmt.Errorf("CLUSTER SLOTS: a node of %d parts: %w", len(node), err)
		}
		host, _ := node[0].ToString()
		if host == "" || host == "?" {
			host, _, _ = net.SplitHostPort(asked)
		}
		port, err := node[1].AsInt64()
		if err != nil {
			return nil, err
		}
		addr := net.JoinHostPort(host, strconv.FormatInt(port, 10))
		i, ok := at[addr]
		if !ok {
			i = len(shards)
			at[addr], shards = i, append(shards, compat.UpstreamShard{Addr: addr})
		}
		shards[i].Slots = append(shards[i].Slots, [2]int{int(first), int(last)})
	}
	return shards, nil
}
