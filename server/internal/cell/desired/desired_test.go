package desired_test

import (
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"testing"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/seal"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/nodetest"
	"tercet.dev/tercet/server/internal/cell/desired"
)

func randomCommand(rng *rand.Rand, topic string) proto.Command {
	group := fmt.Sprint("g", rng.IntN(3))
	set := &proto.GroupSet{Topic: topic, Group: group, Start: proto.Start{Kind: proto.StartKind(rng.IntN(2))}}
	switch n := rng.IntN(20); {
	case n < 1:
		return &proto.TopicDelete{Topic: topic}
	case n < 3:
		return &proto.Purge{Topic: topic}
	case n < 6:
		return &proto.GroupDelete{Topic: topic, Group: group}
	case n < 10:
		hours := func() time.Duration { return time.Duration(rng.IntN(3)) * time.Hour }
		return &proto.TopicSet{Topic: topic, Create: n%2 == 0, Settings: &proto.TopicSettings{RetentionDefault: hours(), RetentionMax: hours()},
			Only: []proto.SettingMask{0, proto.OnlyRetentionDefault, proto.OnlyRetentionMax}[rng.IntN(3)]}
	case n < 12:
		set.Seek = true
	default:
		set.Create, set.Settings = n > 13, &proto.GroupSettings{MaxConcurrency: rng.IntN(3), Park: settings.Choice(n % 3)}
		set.Only = []proto.SettingMask{0, proto.OnlyMaxConcurrency, proto.OnlyPark}[rng.IntN(3)]
	}
	return set
}

// TestLateCellEndsLikeASingleCluster gives random commands to one topic directly, and to another through
// a desired state that it follows only now and then.
func TestLateCellEndsLikeASingleCluster(t *testing.T) {
	node := nodetest.Start(t, 1)[0]
	propose := func(command []byte) errs.Code {
		reply, err := node.Propose(t.Context(), raft.Proposal{Command: command})
		if err != nil {
			t.Fatal(err)
		}
		return reply.Code
	}
	describe := func(topic string) (text string, end proto.StreamID) {
		a, _ := node.Query(t.Context(), proto.Query{Kind: proto.QueryTopic, Topic: topic})
		for _, info := range a.Topics {
			text, end = fmt.Sprint(info.Settings, info.Next-info.First), info.Last
		}
		a, _ = node.Query(t.Context(), proto.Query{Kind: proto.QueryGroups, Topic: topic, Max: 10})
		for _, g := range a.Groups {
			text += fmt.Sprint("; ", g.Name, g.Settings, g.Ready)
		}
		return text, end
	}
	publish := func(topic string) errs.Code {
		return propose((&proto.Publish{Topic: topic, Messages: []proto.NewMessage{{Retention: time.Hour}}}).AppendTo(nil))
	}
	state := &desired.Topic{Mode: seal.Serving}
	state.SetHolders(1, []uint16{0})
	converge := func() {
		plan := seal.Plan{Mode: state.Mode, Steps: state.Steps("late", 0, 0)}
		propose((&seal.Command{Op: seal.Converge, Topic: "late", Number: state.Version, Inner: plan.Encode()}).Encode())
		got, _ := describe("late")
		if want, _ := describe("direct"); got != want {
			t.Fatalf("version %d:\n got %s\nwant %s", state.Version, got, want)
		}
	}
	for seed := range uint64(600) {
		rng := rand.New(rand.NewPCG(seed, 0))
		command := randomCommand(rng, "late")
		if state.Destructive(command) {
			state.Version, state.Mode = state.Version+1, seal.Fenced
			converge()
			state.Version, state.Mode = state.Version+1, seal.Serving
		}
		if set, ok := command.(*proto.GroupSet); ok && set.Start.Kind == proto.StartEnd && !set.Seek {
			converge() // as the read of a position does
		}
		_, end := describe("late")
		want := propose(randomCommand(rand.New(rand.NewPCG(seed, 0)), "direct").AppendTo(nil))
		if got := state.Apply(state.Version+1, command, desired.Positions{0: end}); got != want {
			t.Fatalf("seed %d, %+v: code %v, want %v", seed, command, got, want)
		}
		if rng.IntN(3) == 0 {
			converge()
		}
		if state.Exists() && publish("late") == errs.OK {
			publish("direct")
		}
	}
}

// TestChangedGroupsRebuildTheState follows a state by its changes, as a reader and a cell's table do.
func TestChangedGroupsRebuildTheState(t *testing.T) {
	rng, state, known := rand.New(rand.NewPCG(1, 0)), new(desired.Topic), new(desired.Topic)
	table := map[string]string{}
	for range 2000 {
		state = state.Clone()
		state.Apply(state.Version+1, randomCommand(rng, "t"), desired.Positions{1: {Ms: state.Version}})
		state.Checksum = state.Sum()
		if rng.IntN(3) > 0 {
			continue
		}
		raw, _ := json.Marshal(state.Since(known.Version))
		got := new(desired.Topic)
		if err := json.Unmarshal(raw, got); err != nil {
			t.Fatal(err)
		}
		if len(got.Groups) < len(state.Groups) && got.Complete(new(desired.Topic)) || !got.Complete(known) {
			t.Fatalf("%s must be complete with version %d, and only with that", raw, known.Version)
		}
		for _, w := range got.Writes(known) {
			if table[string(w.Name)] == string(w.Value) {
				t.Fatalf("version %d writes the unchanged group %s", state.Version, w.Name)
			}
			table[string(w.Name)] = string(w.Value)
			if w.Value == nil {
				delete(table, string(w.Name))
			}
		}
		want := map[string]string{}
		for _, g := range state.Groups {
			raw, _ := json.Marshal(g)
			want[string(g.Name)] = string(raw)
		}
		known = got
		if !maps.Equal(table, want) {
			t.Fatalf("version %d:\n got %v\nwant %v", state.Version, table, want)
		}
	}
}
