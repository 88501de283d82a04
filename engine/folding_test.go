package engine

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/testing/testenv"
)

// TestFoldingDoesNotShow: replicas come to the same whenever they note what time has brought. Random commands of both protocols go to
// two engines, of which one folds all groups after every entry, and restarts now and then.
func TestFoldingDoesNotShow(t *testing.T) {
	seeds := 10
	if campaign() {
		seeds = 1000
	}
	first := testenv.Seed(t)
	if *streamSeed != 0 {
		first, seeds = *streamSeed, 1
	}
	for n := range seeds {
		if !foldingRun(t, first+uint64(n), false) {
			t.Fatalf("repeat with -streamseed %d", first+uint64(n))
		}
	}
}

// foldingRun compares two engines. With paged it does so at level 3 or the highest, where one of them evicts chunks.
func foldingRun(t *testing.T, seed uint64, paged bool) bool {
	r := rand.New(rand.NewPCG(seed, 2))
	o := Options{FS: vfs.NewMem(), RecentBytes: []int64{-1, 2000, 1 << 20}[r.IntN(3)], MemTableBytes: 64 << 10, CacheBytes: 1 << 20, packBytes: 4096}
	other, level := Options{FS: vfs.NewMem(), Dir: "engine", MemTableBytes: 64 << 10, CacheBytes: 1 << 20}, uint32(feature.Level2)
	if paged {
		pageOne(r, &o, &other)
		level = []uint32{feature.Level3, feature.Max}[seed%2]
	}
	l := openTest(t, o)
	defer func() { l.close() }()
	lazy, err := Open(other)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = lazy.Close() }()
	if r.IntN(2) == 0 { // sets are full, each and all together
		l.unsettledMax, l.always, l.most, l.changesMax = 8, 3, 12, 1
		l.close()
		l.open()
		lazy.shard.Groups.UnackedMax, lazy.shard.Groups.Limit.Allowance, lazy.shard.Groups.Limit.Limit, lazy.shard.Delays.ChangesMax = l.unsettledMax, l.always, l.most, l.changesMax
	}
	var trace []string
	ids := &refModel{keys: map[string]*refStream{}, now: l.now.Cluster, wall: uint64(l.now.Wall)} // to draw from: it knows one protocol alone
	keys, receipts, published := []string{"s", "t"}, []proto.Receipt(nil), []proto.MessageID(nil)
	var upload uint64
	apply := func(cmds ...proto.Command) bool {
		got := l.apply(cmds...)
		en := l.entries[len(l.entries)-1]
		want, err := lazy.Apply(en.index, 1, en.data, nil, nil)
		if err != nil {
			t.Fatal(err)
		}
		for i, c := range cmds {
			trace = append(trace, fmt.Sprintf("%d %T %+v: %v", l.now.Cluster, c, c, got[i].Code))
			if a, b := proto.AppendResult(nil, &got[i]), proto.AppendResult(nil, &want[i]); !bytes.Equal(a, b) {
				t.Errorf("%s\ngot  %+v\nwant %+v", strings.Join(trace[max(0, len(trace)-40):], "\n"), got[i], want[i])
				return false
			}
			if got[i].Upload != 0 {
				upload = got[i].Upload
			}
			for _, d := range got[i].Deliveries {
				receipts = append(receipts, d.Receipt)
			}
			for k := range got[i].Published.Count {
				published = append(published, got[i].Published.ID(int(k)))
			}
		}
		l.e.Totals() // folds all groups
		_, a := l.e.StateHash()
		_, b := lazy.StateHash()
		if a != b {
			t.Errorf("%s\nthe states differ", strings.Join(trace[max(0, len(trace)-40):], "\n"))
		}
		return a == b
	}
	apply(&proto.Init{ClusterID: "c", Secret: []byte("a secret"), Level: level - uint32(r.IntN(2))})
	var idle []proto.Command
	for i := range 40 { // which keep the other engine's tidying busy
		idle = append(idle, &proto.Receive{Topic: "idle", Group: fmt.Sprint(i), Max: 1, Visibility: time.Second})
	}
	apply(idle...)
	retention := func() time.Duration { return []time.Duration{0, 0, 5 * time.Second, 30 * time.Second}[r.IntN(4)] }
	one := func() proto.Command {
		topic, group := keys[r.IntN(2)], []string{"g", "h"}[r.IntN(2)]
		vis := time.Duration(1+r.IntN(5)) * time.Second
		switch r.IntN(21) {
		case 0, 1:
			var ms []proto.NewMessage
			for range 1 + r.IntN(6) {
				ms = append(ms, proto.NewMessage{Retention: retention(), Deployment: []string{"", "", "x"}[r.IntN(3)], Body: []byte("b")})
			}
			return &proto.Publish{Topic: topic, Messages: ms}
		case 2:
			return &proto.Publish{Topic: topic, Messages: []proto.NewMessage{{Retention: 30 * time.Second, Delay: vis, Body: []byte("d")}}}
		case 3, 4, 5:
			return &proto.Receive{Topic: topic, Group: group, Max: 1 + r.IntN(5), Visibility: vis, MaxConcurrency: r.IntN(2) * 3, Ahead: r.IntN(4) == 0}
		case 6:
			if len(published) > 0 {
				return &proto.ReceiveID{Topic: topic, Group: group, ID: published[len(published)-1-r.IntN(min(len(published), 20))], Visibility: vis}
			}
		case 7, 8, 9:
			if len(receipts) > 0 {
				return &proto.Settle{Topic: topic, Group: group, Op: oneOf(r, proto.Acknowledge, proto.Extend, proto.Release, proto.Route, proto.Reject, proto.Snooze, proto.Offer, proto.Interrupt, proto.Return),
					Reason: oneOf(r, "no", "never"), Visibility: time.Duration(r.IntN(3)) * time.Second,
					Receipts: []proto.Receipt{receipts[len(receipts)-1-r.IntN(min(len(receipts), 10))]}}
			}
		case 10, 11:
			s := &proto.GroupSettings{MaxDeliveries: uint32(r.IntN(3)), Park: settings.Choice(r.IntN(3)), ParkedRetention: time.Duration(r.IntN(2)) * time.Minute, Visibility: time.Duration(r.IntN(2)) * vis}
			if r.IntN(3) == 0 {
				s.ExcludeDeployments = []string{"x"}
			}
			if settings.Parks(feature.RulesOf(l.e.Level()), s.Park) && l.e.Level() >= feature.Level9 && r.IntN(4) > 0 {
				*s = announcing(*s)
			}
			return &proto.GroupSet{Topic: topic, Group: group, Create: true, Seek: r.IntN(4) == 0, Start: proto.Start{Kind: proto.StartKind(r.IntN(2))}, Settings: s}
		case 12:
			c := &proto.Parked{Topic: topic, Group: group, Op: proto.ParkedOp(1 + r.IntN(2)), Max: 1 + r.IntN(3)}
			if l.unsettledMax > 0 {
				c.Op = proto.Drop // what is redriven may go beyond the limit
			}
			return c
		case 13:
			switch r.IntN(8) {
			case 0:
				return &proto.TopicSet{Topic: topic, Settings: &proto.TopicSettings{DropAcknowledged: r.IntN(2) == 0}}
			case 1:
				return &proto.Purge{Topic: topic}
			case 2:
				return &proto.Level{Level: level}
			case 3:
				return &proto.GroupDelete{Topic: topic, Group: group}
			}
		case 14:
			switch r.IntN(8) {
			case 0:
				return &proto.StringSet{Key: topic, Value: []byte("v")}
			case 1:
				return &proto.StringGetDel{Key: topic}
			}
			up := &proto.UploadOpen{}
			if r.IntN(2) == 0 {
				up.Topic = topic
			}
			upload = 0
			apply(up)
			form, body := proto.FieldsBody([][]byte{[]byte("a"), []byte("b")})
			apply(&proto.UploadPart{Upload: upload, Data: body})
			if up.Topic != "" {
				return commitOf(upload, body, proto.NewMessage{Retention: retention()})
			}
			large := commitOf(upload, body, proto.NewMessage{})
			return &proto.StreamAdd{Key: topic, ContentType: form, Retention: retention(), Large: &proto.Large{Upload: upload, Parts: 1, Bytes: int64(len(body)), CRC: large.CRC}}
		case 16:
			if a, _ := l.e.Query(proto.Query{Kind: proto.QueryUnannounced, Topic: topic, Group: group, Max: 2}); len(a.Parked) > 0 {
				return &proto.Announced{Topic: topic, Group: group, Receipts: parkings(a.Parked)}
			}
		case 17:
			if len(published) > 0 {
				c := &proto.Job{Topic: topic, Group: group, Op: oneOf(r, proto.CancelJob, proto.RetryJob)}
				for range 3 {
					c.IDs = append(c.IDs, published[len(published)-1-r.IntN(min(len(published), 20))])
				}
				return c
			}
		case 15:
			if len(published) > 0 {
				return &proto.Delayed{Topic: topic, ID: published[len(published)-1-r.IntN(min(len(published), 10))], Cancel: r.IntN(2) == 0, Delay: vis}
			}
		}
		c := randomStreamCommand(r, ids, keys)
		if _, ok := c.(*proto.KeyExpire); !ok {
			ids.apply(c)
		}
		refs := proto.RefPolicy(r.IntN(3))
		switch c := c.(type) { // what the reference does not know
		case *proto.StreamDelete:
			c.Refs = refs
		case *proto.StreamGroup:
			c.OneStep = c.Op == proto.GroupDelConsumer && level == feature.Max
		case *proto.StreamTrim:
			c.Trim.Refs = refs
		case *proto.StreamReadGroup:
			c.Claim, c.ClaimIdle = c.Streams[0].New && r.IntN(4) == 0, int64(r.IntN(3000))
		case *proto.StreamAck:
			c.Delete, c.Refs = r.IntN(4) == 0, refs
			if r.IntN(3) == 0 {
				return &proto.StreamNack{Key: c.Key, Group: c.Group, IDs: c.IDs, Mode: []proto.NackMode{proto.NackSilent, proto.NackFail, proto.NackFatal}[r.IntN(3)], RetryCount: -1, Force: r.IntN(2) == 0}
			}
		}
		return c
	}
	for step := range 150 {
		if paged && step == 50 && !apply(&proto.Level{Level: level}) {
			return false
		}
		if r.IntN(2) == 0 {
			l.pass(time.Duration(r.IntN(4000)) * time.Millisecond)
		}
		ids.now, ids.wall = l.now.Cluster, uint64(l.now.Wall)
		var cmds []proto.Command
		for range 1 + r.IntN(3) {
			cmds = append(cmds, one())
		}
		if r.IntN(4) == 0 {
			x := &proto.Exec{}
			for _, c := range cmds {
				if c.Kind() >= proto.CmdStreamAdd {
					x.Ops = append(x.Ops, proto.ExecOp{Command: c})
				}
			}
			cmds = []proto.Command{x}
		}
		if !apply(cmds...) {
			return false
		}
		if paged {
			if err := sameAnswers(l.e, lazy, keys[r.IntN(2)], []string{"g", "h"}[r.IntN(2)], l.now.Cluster+int64(r.IntN(2)*r.IntN(8000))); err != nil {
				t.Errorf("%s\n%v", strings.Join(trace[max(0, len(trace)-40):], "\n"), err)
				return false
			}
		}
		if r.IntN(10) == 0 {
			_, h, err := lazy.FullHash()
			if err != nil {
				t.Fatal(err)
			}
			if h != l.fullHash() {
				t.Errorf("%s\nthe stored states differ", strings.Join(trace[max(0, len(trace)-40):], "\n"))
				return false
			}
		}
		switch r.IntN(30) {
		case 0, 2, 3:
			l.checkpoint()
		case 4:
			if _, err := lazy.Checkpoint(); err != nil {
				t.Fatal(err)
			}
		case 1:
			l.checkpoint()
			l.close()
			l.open()
		}
	}
	return true
}
