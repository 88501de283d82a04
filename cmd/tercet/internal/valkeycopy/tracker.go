package valkeycopy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/valkey-io/valkey-go"

	"tercet.dev/tercet/internal/input/glob"
)

const (
	// namesBytesMax bounds each set of key names that is kept while following. A name counts as nameOverhead more.
	namesBytesMax = 64 << 20
	nameOverhead  = 48
)

var (
	// errSilent says that a side does not announce its changes, and errGap that some may have been missed.
	errSilent = errors.New("cannot tell which keys change")
	errGap    = errors.New("may have changed unnoticed")
)

// A tracker collects the names of the keys that change on one side, in any database, by CLIENT TRACKING in broadcast mode.
// It never redials: once it has reported a gap, it is of no further use.
type tracker struct {
	side  *side
	match string
	// servers is what side.servers returned when tracking began.
	servers []string
	shards  []*trackedShard

	mu      sync.Mutex
	changed map[string]bool
	bytes   int
	gap     error
}

type trackedShard struct {
	client valkey.Client
	conn   valkey.DedicatedClient
	// calls has the last count of each command, from INFO commandstats.
	calls map[string]int64
}

// track returns a tracker of all changes from now on.
func track(ctx context.Context, s *side, match string) (t *tracker, err error) {
	err = retry(ctx, func() error {
		t = &tracker{side: s, match: match, changed: map[string]bool{}}
		err := t.connect(ctx)
		if err != nil {
			t.close()
		}
		return err
	})
	if err != nil && !endsRun(err) || refusedWith(err, "NOPERM") {
		err = fmt.Errorf("the %s %w (%w)", s.name, errSilent, err)
	}
	return t, err
}

func (t *tracker) connect(ctx context.Context) (err error) {
	ctx, cancel := context.WithTimeout(ctx, replyTimeout)
	defer cancel()
	var addresses []string
	if t.servers, addresses, err = t.side.servers(ctx); err != nil {
		return err
	}
	for _, addr := range addresses {
		client, err := t.side.dialShard(addr)
		if err != nil {
			return err
		}
		shard := &trackedShard{client: client}
		shard.conn, _ = client.Dedicate() // close ends it
		t.shards = append(t.shards, shard)
		if err := t.subscribe(ctx, shard.conn); err != nil {
			return err
		}
	}
	// A refusal of any command shows now.
	if err := t.await(ctx); err != nil {
		return err
	}
	_, err = t.inspect(ctx)
	return err
}

func (t *tracker) subscribe(ctx context.Context, conn valkey.DedicatedClient) error {
	hello, err := conn.Do(ctx, conn.B().Hello().Build()).AsMap()
	if err != nil {
		return err
	}
	if info(hello).text("proto") != "3" { // CLIENT TRACKING would succeed, and send nothing.
		return errors.New("it lacks RESP3")
	}
	conn.SetOnInvalidations(t.invalidate)
	on := conn.B().Arbitrary("CLIENT", "TRACKING", "ON", "BCAST")
	if prefix := literalPrefix(t.match); prefix != "" {
		on = on.Args("PREFIX", prefix)
	}
	return conn.Do(ctx, on.Build()).Error()
}

func (t *tracker) close() {
	for _, shard := range t.shards {
		shard.conn.Close()
		shard.client.Close()
	}
	t.shards = nil
}

// invalidate takes an announcement. The client also passes nil when the connection ends.
func (t *tracker) invalidate(keys []valkey.ValkeyMessage) {
	if keys == nil {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.gap = cmp.Or(t.gap, errors.New("a flush, a failover or a broken connection"))
	}
	for _, reply := range keys {
		if key, _ := reply.ToString(); !isTemporary(key) && (t.match == "" || glob.Match(t.match, key)) {
			t.mark(key, false)
		}
	}
}

// mark notes a change, which is own if the run has made it.
func (t *tracker) mark(key string, own bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.gap != nil {
		return
	}
	if _, known := t.changed[key]; !known {
		t.bytes += len(key) + nameOverhead
	}
	t.changed[key] = t.changed[key] || own
	if t.bytes > namesBytesMax {
		t.changed, t.gap = nil, errors.New("too many keys have changed")
	}
}

// changes is what a tracker has learnt since it was last asked.
type changes struct {
	// keys tells for each whether the run itself has written it.
	keys map[string]bool
	// databases has the numbers of those that were not empty after the last of these changes.
	databases map[int]bool
}

// take returns the keys that changed before the call, and since the last one. The error is errGap if that may not be all.
func (t *tracker) take(ctx context.Context) (c changes, err error) {
	timed, cancel := context.WithTimeout(ctx, replyTimeout)
	defer cancel()
	err = t.await(timed)
	t.mu.Lock()
	c.keys, err = t.changed, cmp.Or(t.gap, err)
	t.changed, t.bytes = map[string]bool{}, 0
	t.mu.Unlock()
	if err == nil {
		c.databases, err = t.inspect(timed)
	}
	if err != nil {
		return c, cmp.Or(ctx.Err(), fmt.Errorf("the %s %w (%w)", t.side.name, errGap, err))
	}
	return c, nil
}

// await returns once all earlier changes have been announced. Valkey sends announcements at the end of a turn of its event
// loop, so they can follow the first reply, but not the second. A Tercet node that lags catches up before it answers a write.
func (t *tracker) await(ctx context.Context) error {
	for _, shard := range t.shards {
		conn := shard.conn
		first := conn.B().Ping().Build()
		if t.side.tercet {
			first = conn.B().Set().Key(t.side.temporaryName(literalPrefix(t.match))).Value("").PxatMillisecondsTimestamp(1).Build()
		}
		if err := conn.Do(ctx, first).Error(); err != nil {
			return err
		}
		if err := conn.Do(ctx, conn.B().Ping().Build()).Error(); err != nil {
			return err
		}
	}
	return nil
}

// inspect looks for the changes that no server announces, and returns the databases that have keys.
func (t *tracker) inspect(ctx context.Context) (map[int]bool, error) {
	servers, _, err := t.side.servers(ctx)
	if err != nil {
		return nil, err
	}
	if !slices.Equal(servers, t.servers) {
		return nil, errMoved
	}
	section := "all"
	if t.side.tercet { // It has no SWAPDB.
		section = "keyspace"
	}
	databases := map[int]bool{}
	for _, shard := range t.shards {
		fields, err := readInfo(ctx, shard.conn, section)
		if err == nil && !t.side.tercet {
			err = shard.checkSwaps(fields)
		}
		if err != nil {
			return nil, err
		}
		if id := fields["run_id"]; len(servers) == 1 && id != servers[0] {
			return nil, errMoved
		}
		for name := range fields {
			if n, err := strconv.Atoi(strings.TrimPrefix(name, "db")); err == nil {
				databases[n] = true
			}
		}
	}
	return databases, nil
}

var errMoved = errors.New("another server holds its keys")

// checkSwaps fails if SWAPDB has run since the last call, or if CONFIG RESETSTAT may have hidden that.
func (s *trackedShard) checkSwaps(fields map[string]string) error {
	calls := map[string]int64{}
	for name, value := range fields {
		if command, ok := strings.CutPrefix(name, "cmdstat_"); ok {
			count, _, _ := strings.Cut(strings.TrimPrefix(value, "calls="), ",")
			calls[command], _ = strconv.ParseInt(count, 10, 64)
		}
	}
	before := s.calls
	s.calls = calls
	if len(calls) == 0 {
		return errors.New("INFO has no commandstats, which would show SWAPDB")
	}
	if before != nil && calls["swapdb"] != before["swapdb"] {
		return errors.New("SWAPDB")
	}
	for command, count := range before {
		if calls[command] < count {
			return errors.New("CONFIG RESETSTAT, which can hide SWAPDB")
		}
	}
	return nil
}

func readInfo(ctx context.Context, c valkey.CommandClient, section string) (map[string]string, error) {
	text, err := c.Do(ctx, c.B().Info().Section(section).Build()).ToString()
	fields := map[string]string{}
	for line := range strings.Lines(text) {
		if name, value, ok := strings.Cut(strings.TrimSpace(line), ":"); ok {
			fields[name] = value
		}
	}
	return fields, err
}

// servers identifies where the side's commands go: the primary of each slot, or the process of a single server. Any node of a
// Tercet cluster is as good as another. It also returns the addresses for dialShard.
func (s *side) servers(ctx context.Context) (servers, addresses []string, err error) {
	addresses = []string{""}
	err = s.use(func(c valkey.Client) (err error) {
		if c.Mode() == valkey.ClientModeCluster {
			servers, err = s.slotOwners(ctx, c)
			addresses = distinct(servers)
		} else if !s.tercet {
			var fields map[string]string
			fields, err = readInfo(ctx, c, "server")
			servers = []string{fields["run_id"]}
		}
		return err
	})
	return servers, addresses, err
}
