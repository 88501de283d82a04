package compat

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/compat/internal/commands/argv"
	"tercet.dev/tercet/compat/internal/commands/command"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/kv/kvtest"
	"tercet.dev/tercet/internal/testing/testenv"
)

// A sending is a way to send a sequence of commands.
type sending string

const (
	singly    sending = "singly"
	pipelined sending = "pipelined"
	inMulti   sending = "in MULTI"
	inScript  sending = "in a script"
)

// wrap returns what is sent for a sequence.
func (how sending) wrap(steps []step) (sent []dataStep) {
	for _, s := range steps {
		switch {
		case how == inMulti:
			sent = append(sent, dataStep{step: s})
		case how == inScript && s[0] != "CLIENT" && s[0] != "FLUSHALL":
			keys, _ := keysOf(s)
			keys = keys[:len(keys)*(len(steps)%2)] // every other sequence declares none
			eval := step{"EVAL", "return redis.pcall(unpack(ARGV))", strconv.Itoa(len(keys))}
			sent = append(sent, dataStep{slices.Concat(eval, keys, s), []step{s}})
		default:
			sent = append(sent, dataStep{s, []step{s}})
		}
	}
	if how == inMulti {
		return slices.Concat([]dataStep{{step: step{"MULTI"}}}, sent, []dataStep{{step{"EXEC"}, steps}})
	}
	return sent
}

func keysOf(s step) (keys []string, reads bool) {
	var args [][]byte
	for _, word := range s {
		args = append(args, []byte(word))
	}
	spec, _ := command.Find(args)
	if !spec.Arguments(len(args)) {
		return nil, false
	}
	return argv.Strings(argv.Keys(spec, args)), spec.Is(command.ReadOnly)
}

// heard is a reply with the pushes that precede it.
type heard struct {
	invalidated, messages []string
	reply                 value
}

const allKeys = "all keys"

// hear sends commands, a number at a time, and returns their replies.
func (p *peer) hear(t *testing.T, sent []dataStep, together int) (out []heard) {
	p.nc.SetDeadline(time.Now().Add(time.Minute))
	for part := range slices.Chunk(sent, together) {
		var b []byte
		for _, s := range part {
			b = append(b, encodeCommand(s.step...)...)
		}
		p.nc.Write(b)
		for h, n := (heard{}), 0; n < len(part); {
			switch v, err := readValue(p.r); {
			case err != nil:
				t.Fatalf("%q: %v", part[n].step, err)
			case v.t != '>':
				slices.Sort(h.invalidated)
				out, h, n = append(out, heard{slices.Compact(h.invalidated), h.messages, v}), heard{}, n+1
			case v.list[0].text != "invalidate":
				h.messages = append(h.messages, v.String())
			case v.list[1].list == nil:
				h.invalidated = append(h.invalidated, allKeys)
			default:
				for _, key := range v.list[1].list {
					h.invalidated = append(h.invalidated, key.text)
				}
			}
		}
	}
	return out
}

// pushDuel compares what two clients of Tercet and of Valkey hear. The first one tracks, subscribes
// and watches.
type pushDuel struct {
	t            *testing.T
	g            dataGenerator
	how          sending
	tracking     string
	ours, theirs *couple
	// catchUp waits until the first client's node has applied every write so far.
	catchUp func()
	// cached has the keys that the client has read since Tercet last invalidated them.
	cached map[string]bool
	recent []string
	// invalidations and aborts count what Valkey has done.
	invalidations, aborts int
}

func (d *pushDuel) fail(format string, args ...any) {
	d.t.Errorf("%s, tracking %q: %s\n  %s", d.how, d.tracking, fmt.Sprintf(format, args...), strings.Join(d.recent[max(len(d.recent)-8, 0):], "\n  "))
}

// command draws a command that does not block. Only the second client uses streams, whose reads
// Tercet invalidates at once.
func (d *pushDuel) command(second bool) step {
	g := &d.g
	s := step(g.data.Command())
	switch n := g.r.IntN(100); {
	case n < 12 && second:
		return g.streamCommand()
	case n < 24 && second && d.tracking != "BCAST": // BCAST also reports changes of groups
		return strings.Fields(g.pick("XGROUP CREATE stream1 g $", "XGROUP CREATE stream1 g 0", "XGROUP DESTROY stream1 g", "XGROUP SETID stream1 g 0",
			"XGROUP CREATECONSUMER stream1 g c", "XGROUP DELCONSUMER stream1 g c", "XREADGROUP GROUP g c STREAMS stream1 >", "XACK stream1 g 4-0",
			"XSETID stream1 4-50", "PERSIST stream1", "EXPIRE stream1 1000", "RENAME stream2 stream2"))
	case n < 12 && strings.HasPrefix(d.tracking, "OPT"):
		return step{"CLIENT", "CACHING", map[string]string{"OPTIN": "YES", "OPTOUT": "NO"}[d.tracking]}
	case n < 24:
		s = step{"EXISTS", g.key(), g.key(), g.key()}
	case n < 34:
		s = g.keyCommand()
	case n < 39:
		s = step{"PUBLISH", "c", strconv.Itoa(g.r.IntN(1000))}
	case n < 41:
		return []step{{"SCAN", "0", "COUNT", "1000", "MATCH", ""}, {"KEYS", ""}, {"SET", "", ""}, {"FLUSHALL"}}[g.r.IntN(4)]
	}
	// In Valkey PFCOUNT writes, and a BITFIELD that overflows can extend its key unreported.
	differs := s[0] == "TTL" || strings.EqualFold(s[0], "PFCOUNT") || slices.Contains(s, "FAIL")
	if row := kv.Lookup([]byte(strings.ToLower(s[0]))); differs || row != nil && row.Awaits != kv.KindNone {
		return d.command(second)
	}
	if len(s) > 1 && g.chance(8) && !slices.Contains(s, "lex") {
		s[1+g.r.IntN(len(s)-1)] = ""
	}
	return s
}

// send sends commands on both sides and compares what that client hears. Only single commands must
// invalidate exactly as in Valkey. Otherwise Tercet may also invalidate earlier, but not before a read.
func (d *pushDuel) send(of func(*couple) *peer, how sending, steps ...step) []heard {
	first, sent, together := of(d.ours) == d.ours.one, how.wrap(steps), 100
	if how == singly {
		together = 1
	}
	if first {
		sent = append(sent, dataStep{step: step{"DBSIZE"}}) // its reply follows the invalidations
		d.catchUp()
	}
	us, them := of(d.ours).hear(d.t, sent, together), of(d.theirs).hear(d.t, sent, together)
	if first { // Valkey sends the invalidations of BCAST at the end of its event loop
		ping := []dataStep{{step: step{"PING"}}}
		sent, us, them = append(sent, ping...), append(us, d.ours.one.hear(d.t, ping, 1)...), append(them, d.theirs.one.hear(d.t, ping, 1)...)
	}
	owed, told := map[string]bool{}, map[string]bool{}
	for i, s := range sent {
		a, b := &us[i], &them[i]
		if !slices.Equal(a.messages, b.messages) || d.how == singly && !slices.Equal(a.invalidated, b.invalidated) {
			d.fail("pushes: tercet %q %q, valkey %q %q", a.messages, a.invalidated, b.messages, b.invalidated)
		}
		for _, key := range b.invalidated {
			owed[key], d.invalidations = d.cached[key] || d.tracking == "BCAST" && !told[key] && !told[allKeys], d.invalidations+1
		}
		for _, key := range a.invalidated {
			d.cached[key], told[key], owed[key] = false, true, false
			if key == allKeys {
				clear(d.cached)
				clear(owed)
			}
		}
		if s.inner != nil {
			d.recent = append(d.recent, fmt.Sprintf("first %v: %.150s: %.60s", first, fmt.Sprintf("%.20q", s.inner), b.reply))
		}
		d.compareReplies(s, &a.reply, &b.reply)
		for _, inner := range s.inner {
			if keys, reads := keysOf(inner); first && reads && d.tracking == "" && !strings.HasPrefix(b.reply.text, "EXECABORT") {
				for _, key := range keys {
					d.cached[key] = true
				}
			}
		}
	}
	for key, missing := range owed {
		if missing {
			d.fail("%q is not invalidated", key)
		}
	}
	return them
}

func (d *pushDuel) compareReplies(s dataStep, us, them *value) {
	if s.step[0] != "EXEC" && s.inner != nil {
		alignData(s.inner[0], us, them)
	} else {
		for k := range min(len(s.inner), len(us.list), len(them.list)) {
			alignData(s.inner[k], &us.list[k], &them.list[k])
		}
	}
	if us.String() != them.String() {
		d.fail("%.20q: tercet %.200s, valkey %.200s", s.step, us, them)
	}
}

// turn has the second client run a command on a watched key, and the first a sequence.
func (d *pushDuel) turn() {
	theirs := d.command(true)
	if theirs[0] == "FLUSHALL" { // a flush of no keys is not reported
		d.send(one, singly, step{"SET", "str1", ""})
	}
	keys, _ := keysOf(theirs)
	if len(keys) == 0 {
		keys = []string{d.g.key()}
	}
	d.send(one, singly, step{"WATCH", d.g.pick(keys...)})
	d.send(other, d.how, theirs)
	d.send(one, singly)
	if d.send(one, inMulti)[1].reply.t == '_' {
		d.aborts++
	}
	mine := make([]step, 1+d.g.r.IntN(6))
	for i := range mine {
		mine[i] = d.command(false)
	}
	d.send(one, d.how, mine...)
}

// TestDifferentialPushes sends each sequence in four ways, at the leader and at a follower.
func TestDifferentialPushes(t *testing.T) {
	testenv.Integration(t)
	t.Setenv("LC_ALL", "C") // for SORT ALPHA
	nodes, _, addrs := threeServers(t, Limits{})
	valkey, seed, turns := runRedis(t, "valkey-server"), testenv.Seed(t), 20
	if campaign() {
		turns = 400
	}
	invalidations, aborts := 0, 0
	for i, tracking := range []string{"", "BCAST", "OPTIN", "OPTOUT"} {
		for _, how := range []sending{singly, pipelined, inMulti, inScript} {
			for node, addr := range addrs[:2] {
				t.Run(fmt.Sprint(tracking, " ", how, " ", node), func(t *testing.T) {
					r := rand.New(rand.NewPCG(seed, uint64(i)))
					d := pushDuel{t: t, g: dataGenerator{generator{r: r}, kvtest.Generator{Rand: r}}, how: how, tracking: tracking, cached: map[string]bool{}}
					d.catchUp = func() {
						index := max(nodes[0].Status().AppliedIndex, nodes[1].Status().AppliedIndex, nodes[2].Status().AppliedIndex)
						waitFor(t, "the follower", func() bool { return nodes[node].LocalKeys().AwaitReported(index) })
					}
					d.ours, d.theirs = &couple{one: dialPeer(t, addr, true), other: dialPeer(t, addrs[2], true)}, newCouple(t, valkey, true)
					for _, s := range []*couple{d.ours, d.theirs} {
						s.one.all(t, []step{{"FLUSHALL"}})
						d.catchUp()
						s.one.all(t, []step{strings.Fields("CLIENT TRACKING ON " + tracking), {"CLIENT", "CACHING", "YES"}, {"GET", "unused"}})
						if (uint64(i)+seed)%2 == 0 {
							s.one.all(t, []step{{"SUBSCRIBE", "c"}})
							defer s.one.all(t, []step{{"UNSUBSCRIBE"}})
						}
					}
					for range turns {
						d.turn()
					}
					invalidations, aborts = invalidations+d.invalidations, aborts+d.aborts
				})
			}
		}
	}
	if invalidations == 0 || aborts == 0 {
		t.Errorf("%d invalidations and %d aborted transactions show little", invalidations, aborts)
	}
}
