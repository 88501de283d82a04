package upgrade

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/test/harness"
)

// A tail is what a release reported while it wrote the WAL in tailFile.
type tail struct {
	// Hashes has the state hash after each request, by log index.
	Hashes map[uint64]string
	// Final has the responses at the end.
	Final dataset
}

// The least that each tail holds.
const (
	tailCommandsMin = 1400
	tailRefusalsMin = 150
	tailHashesMin   = 1000
)

// TestReleasedTailReplays applies a release's WAL to its checkpoint, and expects the state hashes that the release
// reported. They cover the results of commands too, so a command must be refused exactly if the release refused it.
func TestReleasedTailReplays(t *testing.T) {
	t.Parallel()
	forEachRelease(t, releases, func(t *testing.T, r release) {
		data := t.TempDir()
		recorded := unpack[tail](t, r.file(tailFile), data)
		e := openStore(t, data)
		defer e.Close()
		log := readLog(t, data, e.Durable().Index)

		var refusals, compared int
		for i, entry := range log {
			results, err := applyEntry(e, entry)
			if err != nil {
				t.Fatal(err)
			}
			for _, result := range results {
				if result.Code != errs.OK {
					refusals++
				}
			}
			want, ok := recorded.Hashes[entry.Index]
			if !ok {
				continue
			}
			compared++
			if _, got := stateHash(e); got != want {
				t.Errorf("the state hash at entry %d (level %d) is %s, and was %s", entry.Index, e.Level(), got, want)
				for j, c := range commandsIn(t, log[i:i+1]) {
					t.Logf("%T now gives %v: %.200s", c, results[j].Code, fmt.Sprintf("%+v", c))
				}
				return
			}
		}

		commands := commandsIn(t, log)
		t.Logf("%d commands, %d refusals, %d hashes", len(commands), refusals, compared)
		if len(commands) < tailCommandsMin || refusals < tailRefusalsMin || compared < tailHashesMin {
			t.Errorf("want at least %d, %d and %d", tailCommandsMin, tailRefusalsMin, tailHashesMin)
		}
		if last := slices.Max(slices.Collect(maps.Keys(recorded.Hashes))); last > log[len(log)-1].Index {
			t.Errorf("the WAL ends before entry %d", last)
		}
		expectEveryKind(t, r, commands)
	})
}

// expectEveryKind fails the test unless each kind of command of the release's level is present, or has a reason not to be.
func expectEveryKind(t *testing.T, r release, commands []proto.Command) {
	present := map[proto.Kind]bool{}
	for _, c := range commands {
		present[c.Kind()] = true
		if exec, ok := c.(*proto.Exec); ok {
			for _, op := range exec.Ops {
				if op.Command != nil {
					present[op.Command.Kind()] = true
				}
			}
		}
	}
	for number, info := range proto.Kinds {
		kind := proto.Kind(number)
		if info.Decode == nil || int(kind.Level()) > r.level {
			continue
		}
		switch reason := whyAbsent(r, kind); {
		case reason == "" && !present[kind]:
			t.Errorf("the tail has no command of kind %d", kind)
		case reason != "" && present[kind]:
			t.Errorf("the tail has a command of kind %d, although %s", kind, reason)
		}
	}
}

// whyAbsent returns the reason why a release's tail lacks a kind of command, or "" if it must have it.
func whyAbsent(r release, kind proto.Kind) string {
	switch kind {
	case proto.CmdInit:
		return "it begins the log, so it precedes the checkpoint"
	case proto.CmdScript:
		return "the leader runs it, and logs only its effects"
	case proto.CmdShed:
		return "it needs a full disk; the logs of TestReleasedLimitsReplay in package engine have it"
	case proto.CmdLevel:
		if r == first {
			return "no release wrote a lower level"
		}
	case proto.CmdFlush:
		if r.level > feature.Level3 {
			return "it is a Call from level 3"
		}
	case proto.CmdKeyRename, proto.CmdKeyCopy, proto.CmdKeyExpire, proto.CmdStringSet, proto.CmdStringGetDel:
		if r.level > feature.Level5 {
			return "it is a Call from level 3 in releases after 0.4.0"
		}
	case proto.CmdScriptEffects:
		if r.level > feature.Level4 {
			return "scripts commit as transactions from level 4"
		}
	}
	return ""
}

// TestReleasedTailOpens starts a node on the same directories, and expects the responses that the release gave.
func TestReleasedTailOpens(t *testing.T) {
	t.Parallel()
	forEachRelease(t, releases, func(t *testing.T, r release) {
		n := harness.New(t, options(1, harness.Binary(t))).Nodes[0]
		recorded := unpack[tail](t, r.file(tailFile), n.Data)
		n.StartWith()
		n.WaitReady()
		forgetInexact(r, recorded.Final.Responses)
		recorded.Final.compare(connect(t, n))
	})
}

// forgetInexact removes from a release's responses what this build reports differently for the same state.
func forgetInexact(r release, responses map[string]any) {
	fields := []string{
		"storedBytes",                               // an estimate, which depends on the node's checkpoints
		"expiresAt", "parkedExpiresAt", "visibleAt", // converted from cluster time, so they move by the downtime
	}
	switch r.level {
	case feature.Level2: // these included removed and expired messages
		fields = append(fields, "depth", "ready")
	case feature.Level4: // an expired message counted only once all earlier ones had been delivered or had expired
		fields = append(fields, "lost", "expired")
	}
	for request, response := range responses {
		deleteFields(response, fields)
		// The list missed dead letters that had outlived their retention. XRANGE and the lists of dead letters remain.
		if r.level < feature.Level6 && strings.HasSuffix(request, "/messages") {
			delete(responses, request)
		}
	}
}

func deleteFields(v any, fields []string) {
	switch v := v.(type) {
	case []any:
		for _, element := range v {
			deleteFields(element, fields)
		}
	case map[string]any:
		for _, field := range fields {
			delete(v, field)
		}
		for _, value := range v {
			deleteFields(value, fields)
		}
	}
}
