package target

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"tercet.dev/tercet/bench"
)

const (
	// locateEvery is how long an answer is reused. During a failover, every client asks every few milliseconds.
	locateEvery   = 100 * time.Millisecond
	locateTimeout = 3 * time.Second
)

// A locator follows a primary through failovers, by asking sentinels or the nodes of a cluster.
type locator struct {
	login bench.Login
	// given are the sources that the user has named.
	given []string
	// ask returns the primary and then its replicas, and further servers that can be asked.
	ask func(context.Context, *bench.Commander) (members, sources []string, err error)

	mu      sync.Mutex
	sources []string
	// members is the last answer, and at the time of the last question.
	members []string
	at      time.Time
}

// Primary implements bench.Locator.
func (l *locator) Primary(ctx context.Context) (string, error) {
	members, err := l.locate(ctx)
	if err != nil {
		return "", err
	}
	return members[0], nil
}

// isPrimary goes by the last answer.
func (l *locator) isPrimary(addr string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.members != nil && l.members[0] == addr
}

// locate returns the primary and then its replicas. While no source answers, the last answer holds.
func (l *locator) locate(ctx context.Context) ([]string, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.members != nil && time.Since(l.at) < locateEvery {
		return l.members, nil
	}
	members, err := l.askAll(ctx)
	switch {
	case err == nil:
		l.members = members
	case l.members == nil || ctx.Err() != nil:
		return nil, err
	}
	l.at = time.Now()
	return l.members, nil
}

// askAll asks all sources at once, so that a silent one delays nobody, and returns the first answer.
func (l *locator) askAll(ctx context.Context) ([]string, error) {
	type answer struct {
		members, sources []string
		err              error
	}
	var asking sync.WaitGroup
	defer asking.Wait()
	ctx, cancel := context.WithTimeout(ctx, locateTimeout)
	defer cancel()
	answers := make(chan answer, len(l.sources))
	for _, addr := range l.sources {
		asking.Go(func() {
			c := commander(addr, loginFor(addr, l.login, l.given))
			defer c.Close()
			members, sources, err := l.ask(ctx, c)
			answers <- answer{members, sources, commandError(addr, l.login, err)}
		})
	}
	var failures error
	for range cap(answers) {
		a := <-answers
		if a.err == nil {
			l.sources = union(l.sources, a.sources)
			return a.members, nil
		}
		failures = errors.Join(failures, a.err)
	}
	return nil, failures
}

// union returns the addresses of both lists, once each.
func union(a, b []string) []string {
	return slices.Compact(slices.Sorted(slices.Values(slices.Concat(a, b))))
}

// clusterLocator follows the shard that has a key.
func clusterLocator(nodes []string, login bench.Login, key string) *locator {
	return &locator{login: login, given: nodes, sources: nodes, ask: func(ctx context.Context, c *bench.Commander) ([]string, []string, error) {
		shard, err := c.Shard(ctx, key)
		return shard, shard, err
	}}
}

// sentinelLocator follows the primary that the sentinels know by a name.
func sentinelLocator(sentinels []string, login bench.Login, name string) *locator {
	return &locator{login: login, given: sentinels, sources: sentinels, ask: func(ctx context.Context, c *bench.Commander) ([]string, []string, error) {
		primary, err := c.Do(ctx, "SENTINEL", "GET-MASTER-ADDR-BY-NAME", name)
		if err != nil {
			return nil, nil, err
		}
		if len(primary) != 2 {
			return nil, nil, fmt.Errorf("the sentinel knows no primary named %s", name)
		}
		list := func(kind string) (addrs []string) {
			reply, _ := c.Do(ctx, "SENTINEL", kind, name) // the primary alone will do
			for _, s := range parseSentinelList(reply) {
				addrs = append(addrs, s.addr())
			}
			return addrs
		}
		return append([]string{net.JoinHostPort(primary[0], primary[1])}, list("REPLICAS")...), list("SENTINELS"), nil
	}}
}

// A sentinelEntry has the fields of one server in a sentinel's list.
type sentinelEntry map[string]string

func (e sentinelEntry) addr() string { return net.JoinHostPort(e["ip"], e["port"]) }

// parseSentinelList reads alternating fields and values, in which each server begins with its name.
func parseSentinelList(reply []string) (all []sentinelEntry) {
	for ; len(reply) >= 2; reply = reply[2:] {
		if reply[0] == "name" {
			all = append(all, sentinelEntry{})
		}
		if len(all) > 0 {
			all[len(all)-1][reply[0]] = Printable(reply[1])
		}
	}
	return all
}

// onlyPrimary returns the name of the one primary in a reply to SENTINEL MASTERS. Tercet has several names for its leader.
func onlyPrimary(reply []string, flag string) (string, error) {
	all := parseSentinelList(reply)
	if len(all) == 0 {
		return "", errors.New("the sentinel monitors no primary")
	}
	if !slices.ContainsFunc(all, func(e sentinelEntry) bool { return e.addr() != all[0].addr() }) {
		return all[0]["name"], nil
	}
	var names []string
	for _, e := range all {
		names = append(names, e["name"])
	}
	slices.Sort(names)
	return "", fmt.Errorf("the sentinel monitors several primaries; choose one with %s: %s", flag, strings.Join(names, ", "))
}
