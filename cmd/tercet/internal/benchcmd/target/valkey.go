package target

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"tercet.dev/tercet/bench"
	"tercet.dev/tercet/internal/syncutil"
)

// Valkey is a Valkey port: Tercet's, that of a primary and its replicas, of their sentinels, or of a cluster.
type Valkey struct {
	addrs []string
	login bench.Login
	// master is the name of the primary at a sentinel, if the user has given one with masterFlag.
	master, masterFlag string

	// Open sets the rest. locator is nil unless addrs are those of sentinels or of a cluster.
	locator *locator
	hashTag string
	// members are the primary and its replicas. serving are those that get a load, and info is the first one's.
	members, serving []string
	info             info
	description      Description

	// removers are the addresses at which the last Remove worked.
	removers []string
}

// NewValkey connects to nothing.
func NewValkey(addrs []string, login bench.Login) *Valkey { return &Valkey{addrs: addrs, login: login} }

func commander(addr string, login bench.Login) *bench.Commander {
	return (&bench.RESPDriver{Addrs: []string{addr}, Login: login}).Commander()
}

// commandError makes a server's error printable. It returns nil for nil.
func commandError(addr string, login bench.Login, err error) error {
	if err == nil {
		return nil
	}
	text := Cause(err)
	if login.Password != "" { // a server that does not know AUTH repeats its arguments
		text = strings.ReplaceAll(text, login.Password, hidden)
	}
	return fmt.Errorf("%s: %s", Printable(addr), text)
}

func command(ctx context.Context, addr string, login bench.Login, args ...string) ([]string, error) {
	c := commander(addr, login)
	defer c.Close()
	reply, err := c.Do(ctx, args...)
	return reply, commandError(addr, login, err)
}

// loginFor returns the login for a server. Replicas, sentinels and the nodes of a cluster can announce any address, so one that is
// not trusted gets the password only behind a verified certificate.
func loginFor(addr string, login bench.Login, trusted []string) bench.Login {
	if login.TLS != nil || slices.Contains(trusted, addr) {
		return login
	}
	return bench.Login{}
}

// loginAt trusts the user's addresses and the current primary.
func (v *Valkey) loginAt(addr string) bench.Login {
	if v.locator != nil && v.locator.isPrimary(addr) {
		return v.login
	}
	return loginFor(addr, v.login, v.addrs)
}

func (v *Valkey) readInfo(ctx context.Context, addr string) (info, error) {
	reply, err := command(ctx, addr, v.loginAt(addr), "INFO")
	return parseInfo(strings.Join(reply, "")), err
}

// primaries returns those of some addresses that take writes now, and the first one's INFO. Only Tercet may have several.
func (v *Valkey) primaries(ctx context.Context, among []string) (addrs []string, first info, err error) {
	var failures error
	for _, addr := range among {
		i, err := v.readInfo(ctx, addr)
		switch {
		case err != nil:
			failures = errors.Join(failures, err)
		case i["role"] != "master":
			failures = errors.Join(failures, fmt.Errorf("%s is a replica", addr))
		case i["loading"] == "1":
			failures = errors.Join(failures, fmt.Errorf("%s is loading its data", addr))
		case first == nil:
			addrs, first = []string{addr}, i
		case first.isTercet() && i.isTercet():
			addrs = append(addrs, addr)
		case first["run_id"] != i["run_id"]:
			return nil, nil, fmt.Errorf("both %s and %s are primaries", addrs[0], addr)
		}
	}
	if addrs == nil {
		return nil, nil, failures
	}
	return addrs, first, nil
}

// detect sets the locator if the first server that responds is a sentinel or in cluster mode. A sentinel has no databases,
// and often no password although its primary has one.
func (v *Valkey) detect(ctx context.Context, key string) error {
	noDatabase := v.login
	noDatabase.Database = 0
	var failures error
	for _, addr := range v.addrs {
		var failure error
		for _, login := range slices.Compact([]bench.Login{noDatabase, {TLS: v.login.TLS}}) {
			reply, err := command(ctx, addr, login, "INFO")
			i := parseInfo(strings.Join(reply, ""))
			switch {
			case i.isSentinel():
				return v.useSentinel(ctx, addr, login)
			case failure != nil: // only a sentinel may do without the user's login
			case err != nil:
				failure = err
			case v.master != "":
				return fmt.Errorf("%s needs the address of a sentinel, and %s is none", v.masterFlag, addr)
			case i.isCluster():
				v.locator, v.hashTag = clusterLocator(v.addrs, v.login, key), "{"+key+"}"
				return nil
			default:
				return nil
			}
		}
		failures = errors.Join(failures, failure)
	}
	return failures
}

func (v *Valkey) useSentinel(ctx context.Context, addr string, login bench.Login) error {
	if v.master == "" {
		reply, err := command(ctx, addr, login, "SENTINEL", "MASTERS")
		if err == nil {
			v.master, err = onlyPrimary(reply, v.masterFlag)
		}
		if err != nil {
			return err
		}
	}
	v.locator = sentinelLocator(v.addrs, login, v.master)
	return nil
}

// currentMembers returns the primary and its replicas. A locator puts the primary first.
func (v *Valkey) currentMembers(ctx context.Context) ([]string, error) {
	if v.locator == nil {
		return v.addrs, nil
	}
	return v.locator.locate(ctx)
}

// Open finds the primary, and what its acknowledgement means. In cluster mode, that is the primary of a key.
func (v *Valkey) Open(ctx context.Context, key string) (err error) {
	if err := v.detect(ctx, key); err != nil {
		return err
	}
	if v.members, err = v.currentMembers(ctx); err != nil {
		return err
	}
	candidates := v.members
	if v.locator != nil {
		candidates = v.members[:1]
	}
	if v.serving, v.info, err = v.primaries(ctx, candidates); err != nil {
		return err
	}
	v.description = Description{Name: v.info.product(), Local: isLocal(ctx, v.serving), TLS: v.UsesTLS(), ClusterMode: v.hashTag != ""}
	if v.locator != nil {
		v.description.Primary = Printable(v.serving[0])
	}
	scheme := "redis://"
	if v.UsesTLS() {
		scheme = "rediss://"
	}
	for _, addr := range v.addrs {
		v.description.Addresses = append(v.description.Addresses, scheme+addr)
	}
	v.describeDurability(ctx)
	return nil
}

// UsesTLS needs no Open.
func (v *Valkey) UsesTLS() bool { return v.login.TLS != nil }

// HashTag implements Port.
func (v *Valkey) HashTag() string { return v.hashTag }

// Describe implements Port.
func (v *Valkey) Describe() Description { return v.description }

// Subject implements Port.
func (v *Valkey) Subject() (*bench.Subject, bench.Via) {
	s := v.subjectOf(v.serving)
	s.Login = v.following()
	return s, bench.ViaRESP
}

// following returns the login of a client that follows the primary.
func (v *Valkey) following() bench.Login {
	login := v.login
	if v.locator != nil {
		login.Locator = v.locator
	}
	return login
}

// WithReplicas is Subject with all addresses, for a load that is to outlast a failover.
func (v *Valkey) WithReplicas() *bench.Subject {
	s := v.subjectOf(v.members)
	s.Login = v.following()
	for i, n := range s.Nodes {
		s.Nodes[i].Replica = !slices.Contains(v.serving, n.RESP)
	}
	return s
}

func (v *Valkey) subjectOf(addrs []string) *bench.Subject {
	s := &bench.Subject{Variant: v.description.Name, Login: v.login}
	for _, addr := range addrs {
		s.Nodes = append(s.Nodes, bench.SubjectNode{RESP: addr})
	}
	return s
}

// Check implements Port. It tries each command once, first the one that removes what the others write.
func (v *Valkey) Check(ctx context.Context, name string, bytes int64) error {
	if err := v.CheckRoom(bytes); err != nil {
		return err
	}
	for _, line := range []string{
		"UNLINK KEY", "LPUSH KEY x", "BRPOP KEY 1", "XADD KEY * body x", "XGROUP CREATE KEY g 0",
		"XREADGROUP GROUP g c STREAMS KEY >", "XACK KEY g 0-1", "XRANGE KEY (0-0 +", "UNLINK KEY",
	} {
		args := strings.Fields(strings.Replace(line, "KEY", name, 1))
		if _, err := command(ctx, v.serving[0], v.login, args...); err != nil {
			return fmt.Errorf("the benchmark needs %s on keys like %s: %w", args[0], name, err)
		}
	}
	return nil
}

// CheckRoom returns an error if the server had no room for that many bytes when it was opened.
func (v *Valkey) CheckRoom(bytes int64) error {
	if err := v.info.checkRoom(bytes); err != nil {
		return fmt.Errorf("%s: %w", v.serving[0], err)
	}
	return nil
}

// Remove implements Port. After a failover, a former primary may have the key too. An address that has failed is skipped
// for as long as another works, because a silent one takes seconds each time.
func (v *Valkey) Remove(ctx context.Context, name string) (failures error) {
	if v.locator != nil { // sentinels and a cluster make a former primary a replica
		return v.unlink(ctx, v.serving[0], v.following(), name)
	}
	for _, addrs := range [][]string{v.removers, v.addrs} {
		v.removers, failures = nil, nil
		for _, addr := range addrs {
			err := v.unlink(ctx, addr, v.login, name)
			if err == nil {
				v.removers = append(v.removers, addr)
			}
			failures = errors.Join(failures, err)
		}
		if v.removers != nil {
			return nil
		}
	}
	return failures
}

// unlink also lets the replicas catch up, so that the next turn of a comparison does not pay for this one's writes.
func (v *Valkey) unlink(ctx context.Context, addr string, login bench.Login, name string) error {
	c := commander(addr, login)
	defer c.Close()
	deleted, err := c.Do(ctx, "UNLINK", name)
	if replicas := v.description.Replicas; replicas > 0 && slices.Equal(deleted, []string{"1"}) {
		_, _ = c.Do(ctx, "WAIT", fmt.Sprint(replicas), "3000") // a replica may be down, or WAIT refused
	}
	return commandError(addr, login, err)
}

// How long ReadBack waits for a failover to end: one by hand, and one by sentinels or a cluster, which by default begin it
// after 30 s and 15 s.
const (
	primaryTimeout  = 10 * time.Second
	failoverTimeout = 45 * time.Second
)

// ReadBack compares a watch's ledger with the stream at the current primary. An error says why that could not be done.
func (v *Valkey) ReadBack(ctx context.Context, w *bench.Watch) (bench.Balance, error) {
	timeout := primaryTimeout
	if v.locator != nil {
		timeout = failoverTimeout
	}
	for began := time.Now(); ; {
		addrs, err := v.currentMembers(ctx)
		if err == nil {
			addrs, _, err = v.primaries(ctx, addrs)
		}
		if err == nil {
			return w.ReadBack(ctx, v.subjectOf(addrs), bench.ViaRESP, "")
		}
		if time.Since(began) > timeout || !syncutil.Sleep(ctx, 500*time.Millisecond) {
			return bench.Balance{Acknowledged: w.Acknowledged(), Lost: w.Acknowledged()}, fmt.Errorf("there is no one primary to read from: %w", err)
		}
	}
}
