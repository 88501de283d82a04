package compat

import (
	"flag"
	"fmt"
	"math"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"tercet.dev/tercet/raft/nodetest"
)

// What is newer than the redis-server 7.0 that the differential test finds everywhere is compared with a transcript: the
// commands of testdata/newer.txt and what a newer redis-server answers. TERCET_REDIS_NEWER names such a server; with it
// TestDifferential compares random ones as well, and -newer writes the transcript anew: what differs in it is to be looked at.

// newerRedis is the variable that names a redis-server of version 8.8 or later.
const newerRedis = "TERCET_REDIS_NEWER"

var renew = flag.Bool("newer", false, "write testdata/newer.txt anew, with the replies of Tercet and of the server that TERCET_REDIS_NEWER names")

const transcriptPath = "testdata/newer.txt"

// told is a command of the transcript and its replies, in RESP2 and RESP3.
type told struct {
	line  string // as it stands in the transcript
	step  step
	redis [2]string
	ours  [2]string // where Tercet answers otherwise
}

// transcript is a file of scenes, each of which begins with an empty server. Lines of a scene are
//
//	> XLEN s      a command; words may be quoted as in Go, @0 is the first ID that * gave in this scene
//	= :"1"        its reply; 2 and 3 instead of = are those in RESP2 and RESP3 where they differ
//	! :"2"        what Tercet answers instead; likewise !2 and !3
//
// and all others are kept as they are.
type transcript struct {
	lines []any // string or *told
}

func readTranscript(t *testing.T) *transcript {
	t.Helper()
	text, err := os.ReadFile(transcriptPath)
	if err != nil {
		t.Fatal(err)
	}
	f := &transcript{}
	var last *told
	for line := range strings.Lines(string(text)) {
		line = strings.TrimSuffix(line, "\n")
		mark, rest, _ := strings.Cut(line, " ")
		switch mark {
		case ">":
			last = &told{line: line, step: words(t, rest)}
			f.lines = append(f.lines, last)
		case "=":
			last.redis = [2]string{rest, rest}
		case "2", "3":
			last.redis[mark[0]-'2'] = rest
		case "!":
			last.ours = [2]string{rest, rest}
		case "!2", "!3":
			last.ours[mark[1]-'2'] = rest
		default:
			f.lines = append(f.lines, line)
		}
	}
	return f
}

var wordForm = regexp.MustCompile(`"(?:[^"\\]|\\.)*"|\S+`)

// words splits a command into its words.
func words(t *testing.T, line string) (s step) {
	t.Helper()
	for _, w := range wordForm.FindAllString(line, -1) {
		if w[0] == '"' {
			var err error
			if w, err = strconv.Unquote(w); err != nil {
				t.Fatalf("%s: %v", line, err)
			}
		}
		s = append(s, w)
	}
	return s
}

// scenes are the commands between empty lines.
func (f *transcript) scenes() (out [][]*told) {
	open := false
	for _, line := range f.lines {
		switch line := line.(type) {
		case string:
			open = open && line != ""
		case *told:
			if !open {
				out, open = append(out, nil), true
			}
			out[len(out)-1] = append(out[len(out)-1], line)
		}
	}
	return out
}

func (f *transcript) String() string {
	var b strings.Builder
	for _, line := range f.lines {
		told, ok := line.(*told)
		if !ok {
			fmt.Fprintln(&b, line)
			continue
		}
		fmt.Fprintln(&b, told.line)
		for i := range told.ours {
			if told.ours[i] == told.redis[i] {
				told.ours[i] = ""
			}
		}
		for _, side := range []struct {
			both, each string
			replies    [2]string
		}{{"=", "", told.redis}, {"!", "!", told.ours}} {
			if r := side.replies; r[0] == r[1] && r[0] != "" {
				fmt.Fprintln(&b, side.both, r[0])
				continue
			}
			for i, r := range side.replies {
				if r != "" {
					fmt.Fprintf(&b, "%s%d %s\n", side.each, i+2, r)
				}
			}
		}
	}
	return b.String()
}

// play has a scene's commands done and returns the replies, without what depends on the clock.
func (p *peer) play(t *testing.T, scene []*told) []string {
	t.Helper()
	var out []string
	var ids autoIDs
	p.all(t, []step{{"FLUSHALL"}})
	for from := 0; from < len(scene); {
		// What names an ID waits for the reply that has it.
		var part []step
		for _, s := range scene[from:] {
			if len(part) > 0 && strings.Contains(s.line, "@") {
				break
			}
			part = append(part, ids.at(s.step))
		}
		for i, v := range p.all(t, part) {
			maskTimes(part[i], &v)
			ids.collect(&v)
			out = append(out, v.String())
		}
		from += len(part)
	}
	return out
}

var autoWord = regexp.MustCompile(`@\d+`)

// at puts IDs in the place of @0, @1, …
func (ids autoIDs) at(s step) step {
	out := make(step, len(s))
	for i, w := range s {
		out[i] = autoWord.ReplaceAllStringFunc(w, func(w string) string {
			if n, _ := strconv.Atoi(w[1:]); n < len(ids) {
				return ids[n]
			}
			return w
		})
	}
	return out
}

var (
	autoForm    = regexp.MustCompile(`^\d{13}-\d+$`)
	messageForm = regexp.MustCompile(`^[0-9a-z]{12,}$`)
)

// collect notes the IDs that * gave, in the order in which they are seen, and gives them names.
func (ids *autoIDs) collect(v *value) {
	if v.t == '$' && messageForm.MatchString(v.text) {
		v.text = "a message ID"
	}
	if v.t == '$' && autoForm.MatchString(v.text) {
		at := slices.Index(*ids, v.text)
		if at < 0 {
			at = len(*ids)
			*ids = append(*ids, v.text)
		}
		v.text = fmt.Sprint("@", at)
	}
	for i := range v.list {
		ids.collect(&v.list[i])
	}
}

// maskTimes rounds times, so that those that a scene has set stay and those that pass meanwhile do not show.
func maskTimes(s step, v *value) {
	name := strings.ToUpper(s[0])
	var walk func(v *value)
	walk = func(v *value) {
		if v.t == ':' {
			if n, _ := strconv.ParseInt(v.text, 10, 64); n > 1_000_000_000_000 && n < math.MaxInt64 {
				v.text = "now"
			}
		}
		if len(v.list) == 4 && v.list[0].t == '$' && v.list[2].t == ':' && v.list[3].t == ':' && v.list[2].text != "-1" {
			n, _ := strconv.Atoi(v.list[2].text)
			v.list[2].text = strconv.Itoa(n / 100_000 * 100_000)
		}
		for i := range v.list {
			walk(&v.list[i])
		}
	}
	walk(v)
	if name == "XINFO" {
		normalizeInfo(v)
	}
}

func normalizeInfo(v *value) {
	for _, f := range []string{"radix-tree-keys", "radix-tree-nodes"} {
		if e := v.field(f); e != nil {
			*e = value{t: '?'}
		}
	}
	for _, f := range []string{"idle", "inactive"} {
		for i := range v.list {
			v.list[i].field(f).mask()
		}
	}
}

// TestNewer: commands and options that are newer than Redis 7.0 are answered as a newer Redis does.
func TestNewer(t *testing.T) {
	f := readTranscript(t)
	scenes := f.scenes()
	if *renew {
		addr := runRedis(t, os.Getenv(newerRedis))
		for i, v3 := range []bool{false, true} {
			p := dialPeer(t, addr, v3)
			for _, scene := range scenes {
				for k, reply := range p.play(t, scene) {
					scene[k].redis[i] = reply
				}
			}
		}
		version := dialPeer(t, addr, false).all(t, []step{{"INFO", "server"}})[0].text
		_, version, _ = strings.Cut(version, "redis_version:")
		version, _, _ = strings.Cut(version, "\r\n")
		for i, line := range f.lines {
			if s, _ := line.(string); strings.HasPrefix(s, "# redis_version:") {
				f.lines[i] = "# redis_version:" + version
			}
		}
	}
	_, addr := start(t, Options{Backend: nodetest.Start(t, 1)[0], FlushAllowed: true})
	for i, v3 := range []bool{false, true} {
		p := dialPeer(t, addr, v3)
		for _, scene := range scenes {
			for k, reply := range p.play(t, scene) {
				want := scene[k].redis[i]
				if scene[k].ours[i] != "" {
					want = scene[k].ours[i]
				}
				if *renew {
					scene[k].ours[i] = reply
				} else if reply != want {
					t.Errorf("RESP%d, %s\n! %s\n= %s", i+2, scene[k].line, reply, want)
				}
			}
		}
	}
	if *renew {
		if err := os.WriteFile(transcriptPath, []byte(f.String()), 0o644); err != nil {
			t.Fatal(err)
		}
	}
}

// newerCommand makes a command that Redis 7.0 does not have.
func (g *generator) newerCommand() step {
	policy := func() []string {
		if g.chance(40) {
			return nil
		}
		return []string{g.mixed(g.pick("KEEPREF", "DELREF", "ACKED"))}
	}
	ids := func() []string {
		list := g.ids(4)
		n := strconv.Itoa(len(list))
		if g.chance(3) {
			n = g.number()
		}
		return append([]string{g.mixed("IDS"), n}, list...)
	}
	switch n := g.r.IntN(100); {
	case n < 20:
		return slices.Concat(step{"XDELEX", g.stream()}, policy(), ids())
	case n < 45:
		return slices.Concat(step{"XACKDEL", g.stream(), g.group()}, policy(), ids())
	case n < 65:
		// Tercet gives the next reader what FAIL and SILENT give back.
		s := slices.Concat(step{"XNACK", g.stream(), g.group(), g.pick("FATAL", "FATAL", "FATAL", "BOGUS")}, ids())
		for _, o := range []string{"FORCE", "BOGUS", "RETRYCOUNT"} {
			if g.chance(8) {
				s = append(s, o)
			}
		}
		return s
	case n < 75:
		// No COUNT: the order of entries whose idle time XCLAIM has set depends on the clock.
		return step{"XREADGROUP", "GROUP", g.group(), g.consumer(), "CLAIM", g.idle(), "STREAMS", g.stream(), g.pick(">", ">", ">", g.id())}
	case n < 85:
		refs, trim := policy(), []string{"MINID", g.id()}
		if g.chance(40) {
			trim = []string{"MAXLEN", g.number()}
		}
		if g.chance(50) {
			refs, trim = trim, refs
		}
		s := slices.Concat(step{g.pick("XADD", "XTRIM"), g.key()}, refs, trim)
		if g.chance(5) {
			s = append(s, policy()...)
		}
		if s[0] == "XADD" {
			s = append(s, fmt.Sprintf("%d-*", g.r.IntN(14)), "f", "v")
		}
		return s
	default:
		g.n++
		s := step{"XADD", autoStream, "IDMP", g.pick("p", "q", ""), g.pick("1", "2", "3", "")}
		if g.chance(30) {
			s = step{"XADD", autoStream, "IDMPAUTO", g.pick("p", "q", "")}
		}
		return append(s, "*", "f", strconv.Itoa(g.n/8))
	}
}

// excuseNewer lets pass what docs/valkey-differences.md lists as differences from newer servers.
func excuseNewer(s step, us, them *value) {
	switch name := strings.ToUpper(s[0]); {
	case name == "XNACK" && strings.Contains(us.text, "Unrecognized") && strings.Contains(them.text, "Unrecognized"):
		us.text, them.text = "", "" // it may name an ID that * gave
	case (name == "XDELEX" || name == "XACKDEL") && len(us.list) == len(them.list):
		for i := range us.list {
			// An entry that is gone is kept for groups that have yet to come to it, says Redis.
			if us.list[i].text != "2" && them.list[i].text == "2" {
				them.list[i].text = us.list[i].text
			}
		}
	case name == "XREADGROUP":
		for _, v := range []*value{us, them} {
			for i := range v.list {
				entries := v.list[i].list
				if v.t == '*' && len(entries) == 2 {
					entries = entries[1].list
				}
				for k := range entries {
					if e := entries[k].list; len(e) == 4 {
						e[2].text = "T"
					}
				}
				slices.SortStableFunc(entries, func(a, b value) int { return strings.Compare(a.String(), b.String()) })
			}
		}
	case name == "XINFO":
		for _, f := range laterFields {
			them.without(f)
		}
		if groups := them.field("groups"); groups != nil {
			for i := range groups.list {
				groups.list[i].without("nacked-count")
			}
		}
	}
}

// laterFields are those of XINFO STREAM that Valkey does not have.
var laterFields = []string{"idmp-duration", "idmp-maxsize", "pids-tracked", "iids-tracked", "iids-added", "iids-duplicates"}
