package swarm

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/valkey-io/valkey-go"

	"tercet.dev/tercet/test/harness"
)

// refusal matches the errors of a Valkey cluster in trouble, and those that the scenario's own
// settings and routes ask for. Any other error is one that Valkey would not give.
var refusal = regexp.MustCompile(`CLUSTERDOWN|TRYAGAIN|NOREPLICAS|LOADING|NOGROUP|moved or spread|per key`)

// A session is one connection to the first cell.
type session struct {
	valkey.Client
	a *app
}

func (a *app) withValkey(f func(session)) {
	c, err := valkey.NewClient(valkey.ClientOption{
		InitAddress: []string{choose(a.w.cells[0].nodes, a.via).Valkey}, ConnWriteTimeout: requestTimeout,
		ForceSingleClient: true, DisableCache: true, DisableRetry: true, PipelineMultiplex: -1,
	})
	if err == nil {
		defer c.Close()
		f(session{c, a})
	}
}

// do sends commands as a pipeline, a transaction or a script, and returns the last reply. The
// outcome is OK or Unknown, because even a transaction can fail in part.
func (s session) do(in string, commands ...[]string) (last valkey.ValkeyMessage, o harness.Outcome) {
	name := commands[0][0]
	switch in {
	case "multi":
		commands = append(append([][]string{{"MULTI"}}, commands...), []string{"EXEC"})
	case "script":
		eval := []string{"EVAL", `local i = 1
			while ARGV[i] do redis.call(unpack(ARGV, i + 1, i + ARGV[i])); i = i + ARGV[i] + 1 end
			return 1`, "0"}
		for _, command := range commands {
			eval = append(append(eval, fmt.Sprint(len(command))), command...)
		}
		commands = [][]string{eval}
	}
	var built valkey.Commands
	for _, command := range commands {
		built = append(built, s.B().Arbitrary(command...).Build())
	}
	ctx, cancel := context.WithTimeout(s.a.w.Context(), requestTimeout)
	defer cancel()
	began := s.a.clock.now()
	var results []valkey.ValkeyResult
	s.a.unlocked(func() { results = s.DoMulti(ctx, built...) })
	for _, result := range results {
		s.a.applies("valkey", result.NonValkeyError() == nil)
		var err error
		last, err = result.ToMessage()
		if last.IsArray() {
			items, _ := last.ToArray()
			for _, item := range items {
				err = cmp.Or(err, item.Error())
			}
		}
		if err == nil || valkey.IsValkeyNil(err) {
			continue
		}
		s.a.w.Logf("  %s: %s: %v", s.a.topic, name, err)
		_, replied := valkey.IsValkeyErr(err)
		limited := name == "XADD" && (s.a.config.may("depthMax") || s.a.config.may("messageBytesMax"))
		limited = limited || (s.a.w.mounts || s.a.w.limited) && strings.Contains(err.Error(), "OOM")
		// An advance of the clock makes an upload time out.
		limited = limited || s.a.clock.now().begun > began.ended && strings.Contains(err.Error(), "upload")
		// A payload is unavailable while the file of every copy is hidden.
		limited = limited || strings.Contains(err.Error(), "cannot be read now") &&
			!slices.ContainsFunc(s.a.w.cells[0].nodes, func(n *node) bool { return !n.hidden })
		if replied && !limited && !refusal.MatchString(err.Error()) && !strings.Contains(err.Error(), "outcome unknown") {
			s.a.violate("valkey-"+strings.ToLower(name), "%s %s: %v", in, name, err)
		}
		return last, harness.Unknown
	}
	return last, harness.OK
}

// streamEntry stands for the ID of a message that XADD has stored.
const streamEntry = "entry"

func (a *app) xadd(x args) {
	a.withValkey(func(s session) {
		first := len(a.messages)
		var commands [][]string
		for range a.toPublish(x) {
			commands = append(commands, []string{"XADD", a.topic, "*", "body", string(a.body(a.add(x, forever)))})
		}
		_, o := s.do(x["in"], commands...)
		for _, m := range a.messages[first:] {
			a.published(m, o, streamEntry)
		}
	})
}

func (a *app) xreadgroup(x args) {
	g := a.group(x["group"])
	a.readGroup(g, ">", count(x))
}

// readGroup reads and acknowledges new entries, or with the ID 0 those of earlier reads.
func (a *app) readGroup(g *group, from string, count int) {
	a.withValkey(func(s session) {
		began := a.clock.now()
		reply, o := s.do("", []string{"XREADGROUP", "GROUP", g.name, "swarm", "COUNT", fmt.Sprint(count), "STREAMS", a.topic, from})
		if o != harness.OK {
			g.unseen++
			return
		}
		for _, entry := range a.checkEntries("XREADGROUP", reply, from != ">") {
			m := a.delivered(g, []byte(entry.FieldValues["body"]), "")
			if m == nil {
				return
			}
			if from == ">" {
				a.leased(g, m, began, 0)
			}
			reply, o := s.do("", []string{"XACK", a.topic, g.name, entry.ID})
			if n, _ := reply.AsInt64(); n != 1 {
				o = harness.Unknown
				g.unseen++
			}
			a.acknowledged(g, m, o)
			if o != harness.OK {
				return
			}
		}
	})
}

// checkEntries checks the body of every entry in a read's reply, and returns the intact entries. Only a consumer's
// history may list removed entries, which have no fields.
func (a *app) checkEntries(command string, reply valkey.ValkeyMessage, history bool) []valkey.XRangeEntry {
	streams, err := reply.AsXRead()
	if err != nil && !reply.IsNil() {
		a.violate("corrupt", "the reply of %s: %v", command, err)
	}
	return slices.DeleteFunc(streams[a.topic], func(e valkey.XRangeEntry) bool {
		return history && e.FieldValues == nil || a.identify(command, []byte(e.FieldValues["body"])) == nil
	})
}

// jobs are the elements that one transaction or script pushed.
type jobs struct {
	count   int
	outcome harness.Outcome
	// popped is set if the pop that followed may have been confirmed.
	popped bool
}

// enqueue stores payloads in a hash and their names in a list, as job frameworks do.
func (a *app) enqueue(x args) {
	a.withValkey(func(s session) {
		var commands [][]string
		for i := range count(x) {
			commands = append(commands, []string{"RPUSH", a.topic + ":jobs", fmt.Sprint(len(a.jobs))},
				[]string{"HSET", a.topic + ":payloads", fmt.Sprint(len(a.jobs), ".", i), strings.Repeat("j", x.int("size"))})
		}
		_, o := s.do(cmp.Or(x["in"], "multi"), commands...)
		a.jobs = append(a.jobs, jobs{count: count(x), outcome: o})
	})
	if last := len(a.jobs) - 1; last >= 0 && !a.abandonPop() {
		a.jobs[last].popped = true
	}
}

// abandonPop makes a held pop and resets its connection, so auditJobs must find the jobs again, and once. It returns false if the reset
// came so late that time may have confirmed the pop.
func (a *app) abandonPop() bool {
	const setting, pattern = "at-least-once-pops", "*:jobs"
	var took time.Duration
	a.withLines(func(lines []line) {
		l := lines[0]
		replies := l.do(readTimeout, []string{"CONFIG", "SET", setting, pattern}, []string{"CONFIG", "GET", setting})
		if len(replies) < 2 || replies[1].Items[1].Text != pattern {
			return
		}
		_ = l.Conn.Conn.(*net.TCPConn).SetLinger(0)
		began := time.Now()
		l.do(200*time.Millisecond, []string{"LPOP", a.topic + ":jobs", "2"})
		l.Close()
		took = time.Since(began)
	})
	return took < 800*time.Millisecond
}

// auditJobs checks that each enqueue was applied whole and once, or if it failed not at all.
func (a *app) auditJobs() (err error) {
	if a.jobs == nil || slices.ContainsFunc(a.jobs, func(j jobs) bool { return j.popped }) {
		return nil
	}
	err = fmt.Errorf("the jobs cannot be read")
	a.withValkey(func(s session) {
		reply, _ := s.do("multi", []string{"LRANGE", a.topic + ":jobs", "0", "-1"}, []string{"HLEN", a.topic + ":payloads"})
		replies, _ := reply.ToArray()
		if len(replies) != 2 {
			return
		}
		var list []string
		list, err = replies[0].AsStrSlice()
		if payloads, _ := replies[1].AsInt64(); int(payloads) != len(list) {
			err = fmt.Errorf("%d jobs have %d payloads", len(list), payloads)
		}
		found := map[string]int{}
		for _, name := range list {
			found[name]++
		}
		for i, j := range a.jobs {
			a.applies("jobs", true)
			if n := found[fmt.Sprint(i)]; n != j.count && (n != 0 || j.outcome == harness.OK) {
				err = fmt.Errorf("enqueue %d with the outcome %s stored %d of %d jobs", i, j.outcome, n, j.count)
			}
		}
	})
	return err
}

// watch checks that a transaction aborts if, and only if, another client changed the watched key.
func (a *app) watch(x args) {
	key := fmt.Sprint(a.topic, ":watched:", a.watched)
	a.watched++
	set, del := []string{"MSET"}, []string{"DEL"}
	for i := range count(x) {
		other := fmt.Sprint(key, ":", i)
		if i == 0 && x.has("touch") {
			other = key
		}
		set, del = append(set, other, "v"), append(del, other)
	}
	before, meanwhile := [][]string{{"DEL", key}, {"WATCH", key}}, [][]string{set}
	if x.has("exists") {
		before[0] = []string{"SET", key, "v"}
	}
	if x["meanwhile"] == "DEL" {
		meanwhile = append(meanwhile, del)
	}
	a.withValkey(func(s session) {
		// The client reconnects by itself, which would end the watch.
		id, watched := s.do("", append(before, []string{"CLIENT", "ID"})...)
		if watched != harness.OK {
			return
		}
		changed := harness.Unknown
		a.via++
		a.withValkey(func(other session) { _, changed = other.do("", meanwhile...) })
		if changed != harness.OK {
			return
		}
		reply, o := s.do("multi", []string{"SET", key, "mine"})
		if o != harness.OK {
			return
		}
		a.watched--
		later, _ := s.do("", []string{"CLIENT", "ID"})
		if a.applies("watch", later.String() == id.String()) && reply.IsNil() != x.has("touch") {
			a.violate("watch", "the key was changed: %t; EXEC aborted: %t", x.has("touch"), reply.IsNil())
		}
	})
}

func (a *app) broadcast(x args) {
	a.withValkey(func(s session) { s.do("", []string{"PUBLISH", a.topic, strings.Repeat("b", x.int("size"))}) })
}

// roundTrips has an expression for each Lua library of Valkey that gives the number n back.
var roundTrips = map[string]string{
	"bit": "bit.bnot(bit.bnot(n))", "cjson": "cjson.decode(cjson.encode({n}))[1]",
	"cmsgpack": "cmsgpack.unpack(cmsgpack.pack(n))", "struct": "struct.unpack('d', struct.pack('d', n))",
}

func (a *app) eval(x args) {
	a.withValkey(func(s session) {
		expression := cmp.Or(roundTrips[x["library"]], "n")
		reply, o := s.do("", []string{"EVAL", "local n = 7 return (" + expression + ")", "0"})
		if n, _ := reply.AsInt64(); o == harness.OK && n != 7 {
			a.violate("valkey-eval", "%s gives %s for 7", expression, &reply)
		}
	})
}
