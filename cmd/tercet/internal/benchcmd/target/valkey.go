package target

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"tercet.dev/tercet/bench"
	"tercet.dev/tercet/internal/syncutil"
)

// Valkey is a Valkey port: Tercet's, or that of a primary and its replicas.
type Valkey struct {
	addrs []string
	login bench.Login

	// Open sets the rest. serving are the addresses that get a load, and info is the first one's.
	serving     []string
	info        info
	description Description

	// removers are the addresses at which the last Remove worked.
	removers []string
}

// NewValkey connects to nothing.
func NewValkey(addrs []string, login bench.Login) *Valkey {
	return &Valkey{addrs: addrs, serving: addrs, login: login}
}

func (v *Valkey) command(ctx context.Context, addr string, args ...string) ([]string, error) {
	d := bench.RESPDriver{Addrs: []string{addr}, Login: v.login}
	reply, err := d.Command(ctx, args...)
	if err != nil {
		text := Cause(err)
		if v.login.Password != "" { // a server that does not know AUTH repeats its arguments
			text = strings.ReplaceAll(text, v.login.Password, hidden)
		}
		return nil, fmt.Errorf("%s: %s", addr, text)
	}
	return reply, nil
}

// info has the fields of a reply to INFO.
type info map[string]string

func parseInfo(text string) info {
	fields := info{}
	for line := range strings.Lines(text) {
		if name, value, ok := strings.Cut(strings.TrimSpace(line), ":"); ok {
			fields[name] = Printable(value)
		}
	}
	return fields
}

func (i info) number(name string) int64 {
	n, _ := strconv.ParseInt(i[name], 10, 64) // a missing field counts as 0
	return n
}

func (i info) isTercet() bool { return i["tercet_version"] != "" }

func (v *Valkey) readInfo(ctx context.Context, addr string) (info, error) {
	reply, err := v.command(ctx, addr, "INFO")
	return parseInfo(strings.Join(reply, "")), err
}

// primaries returns the addresses that take writes now, and the first one's INFO. Only Tercet may have several.
func (v *Valkey) primaries(ctx context.Context) (addrs []string, first info, err error) {
	var failures error
	for _, addr := range v.addrs {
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

// Open finds the primary, and what its acknowledgement means.
func (v *Valkey) Open(ctx context.Context) error {
	serving, i, err := v.primaries(ctx)
	if err != nil {
		return err
	}
	if i["cluster_enabled"] == "1" {
		return fmt.Errorf("%s is in cluster mode, which the benchmark does not support; use a server without it", serving[0])
	}
	v.serving, v.info = serving, i
	scheme := "redis://"
	if v.login.TLS != nil {
		scheme = "rediss://"
	}
	v.description = Description{
		Name: i.product(), Acknowledgement: v.acknowledgement(ctx), Local: isLocal(ctx, serving),
	}
	for _, addr := range v.addrs {
		v.description.Addresses = append(v.description.Addresses, scheme+addr)
	}
	return nil
}

func (i info) product() string {
	switch {
	case i.isTercet():
		return "Tercet " + i["tercet_version"]
	case i["valkey_version"] != "":
		return "Valkey " + i["valkey_version"]
	}
	return "Redis " + i["redis_version"]
}

func (v *Valkey) acknowledgement(ctx context.Context) string {
	if v.info.isTercet() {
		return "on disk in every in-sync zone; an XACK waits for a majority"
	}
	setting := func(name string) string {
		reply, _ := v.command(ctx, v.serving[0], "CONFIG", "GET", name) // hosted servers refuse it
		if len(reply) != 2 {
			return ""
		}
		return reply[1]
	}
	var where string
	switch appendOnly, sync := setting("appendonly"), setting("appendfsync"); {
	case appendOnly == "no":
		where = "in the primary's memory (appendonly no)"
	case appendOnly == "yes" && sync == "always":
		where = "on the primary's disk (appendfsync always)"
	case appendOnly == "yes" && sync == "everysec":
		where = "in the primary's memory, and on its disk about a second later (appendfsync everysec)"
	case appendOnly == "yes" && sync == "no":
		where = "in the primary's memory, and on its disk when its kernel writes it (appendfsync no)"
	default:
		return "stored in an unknown way: the server does not show its settings, as on ElastiCache"
	}
	if replicas := v.info.number("connected_slaves"); replicas > 0 {
		return fmt.Sprintf("%s; replicas, of which it has %d, get it later", where, replicas)
	}
	return where + "; it has no replica"
}

// Describe implements Port.
func (v *Valkey) Describe() Description { return v.description }

// Subject implements Port.
func (v *Valkey) Subject() (*bench.Subject, bench.Via) { return v.subjectOf(v.serving), bench.ViaRESP }

// WithReplicas is Subject with all addresses, for a load that is to outlast a failover.
func (v *Valkey) WithReplicas() *bench.Subject {
	s := v.subjectOf(v.addrs)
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
	for _, command := range []string{
		"UNLINK KEY", "LPUSH KEY x", "BRPOP KEY 1", "XADD KEY * body x", "XGROUP CREATE KEY g 0",
		"XREADGROUP GROUP g c STREAMS KEY >", "XACK KEY g 0-1", "XRANGE KEY (0-0 +", "UNLINK KEY",
	} {
		args := strings.Fields(strings.Replace(command, "KEY", name, 1))
		if _, err := v.command(ctx, v.serving[0], args...); err != nil {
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

// checkRoom asks for twice the bytes, because a primary also keeps them for its replicas. Tercet stores its keys on disk.
func (i info) checkRoom(bytes int64) error {
	limit := cmp.Or(i.number("maxmemory"), i.number("total_system_memory"))
	if free := max(limit-i.number("used_memory"), 0); limit > 0 && free < 2*bytes && !i.isTercet() {
		return fmt.Errorf("INFO memory shows %s free, and %s need twice their size: %w",
			bench.FormatBytes(free), bench.FormatBytes(bytes), errNoRoom)
	}
	return nil
}

// Remove implements Port. After a failover, a former primary may have the key too. An address that has failed is skipped
// for as long as another works, because a silent one takes seconds each time.
func (v *Valkey) Remove(ctx context.Context, name string) (failures error) {
	for _, addrs := range [][]string{v.removers, v.addrs} {
		v.removers, failures = nil, nil
		for _, addr := range addrs {
			_, err := v.command(ctx, addr, "UNLINK", name)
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

// primaryTimeout is how long ReadBack waits for a failover to end.
const primaryTimeout = 10 * time.Second

// ReadBack compares a watch's ledger with the stream at the current primary. An error says why that could not be done.
func (v *Valkey) ReadBack(ctx context.Context, w *bench.Watch) (bench.Balance, error) {
	for began := time.Now(); ; {
		addrs, _, err := v.primaries(ctx)
		if err == nil {
			return w.ReadBack(ctx, v.subjectOf(addrs), bench.ViaRESP, "")
		}
		if time.Since(began) > primaryTimeout || !syncutil.Sleep(ctx, 500*time.Millisecond) {
			return bench.Balance{Acknowledged: w.Acknowledged(), Lost: w.Acknowledged()}, fmt.Errorf("there is no one primary to read from: %w", err)
		}
	}
}
