package engine

import (
	"bytes"
	"errors"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/testing/testenv"
)

// upload sends fields in parts and returns what an XADD names them by.
func (l *testLog) upload(fields [][]byte) *proto.StreamAdd {
	l.t.Helper()
	var b bytes.Buffer
	form, err := proto.WriteFields(&b, fields)
	if err != nil {
		l.t.Fatal(err)
	}
	id := l.do(&proto.UploadOpen{}).Upload
	for n, p := range parts(b.Bytes()) {
		if r := l.do(&proto.UploadPart{Upload: id, Number: uint32(n), Data: p}); r.Code != errs.OK {
			l.t.Fatal(r.Code)
		}
	}
	return &proto.StreamAdd{Key: "s", ContentType: form,
		Large: &proto.Large{Upload: id, Parts: uint32(len(parts(b.Bytes()))), Bytes: int64(b.Len()), CRC: crc32.Checksum(b.Bytes(), proto.Castagnoli)}}
}

// whole puts an entry's parts together.
func (l *testLog) whole(s *proto.StreamEntry) {
	l.t.Helper()
	d := s.Parts()
	if d == nil {
		return
	}
	var body []byte
	for n := range d.Large.Parts {
		p, err := l.e.LoadPart(*d.Large, n)
		if err != nil {
			l.t.Fatal(err)
		}
		body = append(body, p...)
	}
	if err := s.SetBody(body); err != nil {
		l.t.Fatal(err)
	}
}

// sums is what a range holds: each entry with its fields, long ones by length and checksum.
func (l *testLog) sums(key string) string {
	l.t.Helper()
	a := l.ask(proto.Query{Kind: proto.QueryStreamRange, Topic: key, Stream: &proto.StreamQuery{End: proto.StreamIDMax}})
	var b strings.Builder
	for _, r := range a.Reads {
		for i := range r.Entries {
			l.whole(&r.Entries[i])
			fmt.Fprintf(&b, "%s", summed(r.Entries[i].Fields))
		}
	}
	return b.String()
}

func summed(fields [][]byte) string {
	out := "["
	for _, f := range fields {
		if len(f) > 20 {
			out += fmt.Sprintf("%d:%x ", len(f), crc32.Checksum(f, proto.Castagnoli))
		} else {
			out += string(f) + " "
		}
	}
	return strings.TrimSpace(out) + "]"
}

// TestFieldsForm: fields come back from the form in which they show over HTTP, whatever is in them.
func TestFieldsForm(t *testing.T) {
	seed := testenv.Seed(t)
	rng := rand.New(rand.NewPCG(seed, 0))
	alphabet := []string{"a", "\"", "\\", "\n", "\x00", "\x1f", "é", "\u2028", "\u2029", "😀", "/", "<", "\x7f", "\xff", "\xe2\x80"}
	rounds := 60
	if campaign() {
		rounds = 3000
	}
	for round := range rounds {
		var fields [][]byte
		for range 2 * (1 + rng.IntN(3)) {
			var f []byte
			letters := len(alphabet)
			if rng.IntN(2) == 0 {
				letters -= 2 // valid text
			}
			for range rng.IntN([]int{3, 40, 50_000}[rng.IntN(3)]) {
				f = append(f, alphabet[rng.IntN(letters)]...)
			}
			fields = append(fields, f)
		}
		form, body := proto.FieldsBody(fields)
		got, err := proto.ReadFields(bytes.Clone(body))
		if err != nil || summed(got) != summed(fields) || !equalFields(got, fields) {
			t.Fatalf("round %d, as %s: %v", round, form, err)
		}
		for range 20 {
			if got, err := proto.ReadFields(bytes.Clone(body[:rng.IntN(len(body))])); err == nil {
				t.Fatalf("a part of %d fields was taken for %d", len(fields), len(got))
			}
			changed := bytes.Clone(body)
			changed[rng.IntN(len(changed))] ^= byte(1 + rng.IntN(255))
			_, _ = proto.ReadFields(changed) // must not panic
		}
	}
	// An object of control characters would be six times as large as what it holds.
	if form, body := proto.FieldsBody([][]byte{[]byte("k"), make([]byte, 20<<20)}); form != proto.PairsContentType || len(body) > 27<<20 {
		t.Errorf("20 MiB of zeros are %d bytes of %s", len(body), form)
	}
	failing := errors.New("no")
	if _, err := proto.WriteFields(writerFunc(func([]byte) (int, error) { return 0, failing }), [][]byte{[]byte("a"), []byte("b")}); !errors.Is(err, failing) {
		t.Errorf("a writer's error became %v", err)
	}
}

type writerFunc func(b []byte) (int, error)

func (f writerFunc) Write(b []byte) (int, error) { return f(b) }

func equalFields(a, b [][]byte) bool {
	if len(a) != len(b) {
		return false
	}
	for i := range a {
		if !bytes.Equal(a[i], b[i]) {
			return false
		}
	}
	return true
}

// TestEntriesInParts: entries of XADD that came in parts are read whole by both protocols, copied, and go with their parts,
// whatever ends them; an upload that becomes none leaves nothing.
func TestEntriesInParts(t *testing.T) {
	restarts(t, func(t *testing.T, l *testLog, again func()) {
		text := [][]byte{[]byte("t"), bytes.Repeat([]byte("a line\n"), 60_000), []byte("u"), []byte("end")}
		binary := [][]byte{[]byte("b"), largeBody(2*limits.PartBytes+3, 5)}
		left := func(what string, want int) {
			t.Helper()
			for range 3 { // the first checkpoint removes the entry, the next looks for its parts
				l.pass(2 * time.Minute)
				l.apply(&proto.Tick{})
				l.checkpoint()
			}
			if n := rowCount(t, l.e, store.RowPart); n != want {
				t.Errorf("%s: %d parts are left, want %d", what, n, want)
			}
		}
		first := l.upload(text)
		want(t, "an upload is no stream", l.ask(proto.Query{Kind: proto.QueryDBSize}).Count, 0)
		if r := l.do(first); r.Code != errs.OK || r.Published.Stream == (proto.StreamID{}) {
			t.Fatalf("%+v", r)
		}
		again()
		want(t, "the upload has ended", l.do(first).Code, errs.UploadNotFound)
		l.add("s", proto.StreamID{Ms: 1 << 60}, "small", "x")
		last := l.upload(binary)
		last.By, last.ID = proto.AddExplicit, proto.StreamID{Ms: 1 << 61}
		l.do(last)
		again()
		all := summed(text) + "[small x]" + summed(binary)
		want(t, "read", l.sums("s"), all)
		want(t, "copied", l.copyKey("s", "c", false).Count, 1)
		again()
		want(t, "read from the copy", l.sums("c"), all)

		// The queue protocol has them as any large message.
		r := l.do(&proto.Receive{Topic: "s", Group: "h", Max: 3, Visibility: time.Second})
		if err := l.e.Load(r.Deliveries); err != nil {
			t.Fatal(err)
		}
		form, body := proto.FieldsBody(text)
		if d := r.Deliveries[0]; d.ContentType != form || d.Large == nil || d.Large.Bytes != int64(len(body)) || d.Large.CRC != crc32.Checksum(body, proto.Castagnoli) {
			t.Errorf("delivered %+v", d)
		}

		l.group(&proto.StreamGroup{Op: proto.GroupCreate, Key: "s", Group: "g"})
		read := &proto.StreamReadGroup{Group: "g", Consumer: "c", Streams: []proto.StreamPosition{{Key: "s", New: true}}}
		given := l.do(read)
		if err := l.e.LoadResult(&given); err != nil {
			t.Fatal(err)
		}
		got := ""
		for i := range given.Stream.Reads[0].Entries {
			l.whole(&given.Stream.Reads[0].Entries[i])
			got += summed(given.Stream.Reads[0].Entries[i].Fields)
		}
		want(t, "given to a group", got, all)

		for _, refused := range []proto.Command{&proto.StringSet{Key: "str", Value: []byte("x")}, nil} {
			up := l.upload(binary)
			up.Key = "str"
			if refused == nil {
				up.Key, up.By, up.ID = "s", proto.AddExplicit, proto.StreamID{Ms: 1}
			} else {
				l.do(refused)
			}
			if r := l.do(up); r.Code != errs.WrongType && r.Code != errs.StreamIDTooLow {
				t.Fatal(r.Code)
			}
		}
		if n := len(l.e.shard.Uploads.ByID); n != 0 {
			t.Errorf("%d uploads are open", n)
		}
		perCopy := rowParts(text) + rowParts(binary)
		left("two streams", 2*perCopy)
		l.do(&proto.StreamDelete{Key: "s", IDs: []proto.StreamID{last.ID}})
		left("one entry deleted", 2*perCopy-rowParts(binary))
		again()
		l.do(&proto.KeyDelete{Keys: []string{"c"}})
		left("the copy deleted", rowParts(text))
		want(t, "what stays", l.sums("s"), summed(text)+"[small x]")
		l.do(&proto.StreamTrim{Key: "s", Trim: proto.Trim{By: proto.TrimMaxLen, MaxLen: 1}})
		left("trimmed", 0)
		again()
		want(t, "what stays", l.sums("s"), "[small x]")
		if n := rowCount(t, l.e, store.RowLarge); n != 0 {
			t.Errorf("%d rows of large messages are left", n)
		}

		// With a retention they go by themselves, and what is parked outlives it.
		l.do(&proto.GroupSet{Topic: "p", Group: "g", Create: true, Settings: &proto.GroupSettings{MaxDeliveries: 1, Park: settings.On, ParkedRetention: time.Hour, Visibility: time.Second}})
		l.do(&proto.StreamAdd{Key: "p", Fields: fieldsOf("a", "b"), Retention: time.Minute})
		up := l.upload(text)
		up.Key, up.Retention = "p", time.Minute
		l.do(up)
		l.readGroup("p", "g", "c", 0)
		l.pass(2 * time.Second)
		left("parked", rowParts(text))
		again()
		a := l.ask(proto.Query{Kind: proto.QueryStreamParked, Topic: "p", Group: "g", Stream: &proto.StreamQuery{Count: 10}})
		got = ""
		for i := range a.Parked {
			l.whole(&a.Parked[i].Entry)
			got += summed(a.Parked[i].Entry.Fields)
		}
		want(t, "parked beyond the retention", got, "[a b]"+summed(text))
		l.pass(2 * time.Hour)
		left("parked no more", 0)
		up = l.upload(text)
		up.Key, up.Retention = "p", time.Minute
		l.do(up)
		l.readGroup("p", "g", "c", 0)
		l.pass(2 * time.Second)
		left("parked once more", rowParts(text))
		l.do(&proto.KeyDelete{Keys: []string{"p"}})
		left("deleted with what it had parked", 0)
	})
}

func rowParts(fields [][]byte) int {
	_, body := proto.FieldsBody(fields)
	return len(parts(body))
}

// TestLargeInTransaction: a transaction that names an upload that has ended does nothing at all.
func TestLargeInTransaction(t *testing.T) {
	restarts(t, func(t *testing.T, l *testLog, again func()) {
		fields := [][]byte{[]byte("b"), largeBody(limits.PartBytes+3, 5)}
		one, two := l.upload(fields), l.upload(fields)
		exec := &proto.Exec{Ops: []proto.ExecOp{{Command: one}, {Command: &proto.StreamAdd{Key: "s", Fields: fieldsOf("a", "b")}}, {Command: two}}}
		again()
		r := l.do(exec)
		if r.Code != errs.OK || len(r.Stream.Exec) != 3 || r.Stream.Exec[2].Result.Code != errs.OK {
			t.Fatalf("%+v", r)
		}
		again()
		want(t, "after EXEC", l.sums("s"), summed(fields)+"[a b]"+summed(fields))
		three := l.upload(fields)
		r = l.do(&proto.Exec{Ops: []proto.ExecOp{{Command: &proto.StreamAdd{Key: "s", Fields: fieldsOf("c", "d")}}, {Command: three}, {Command: two}}})
		want(t, "with an upload that has ended", r.Code, errs.UploadNotFound)
		want(t, "nothing has happened", l.ask(proto.Query{Kind: proto.QueryStreamLen, Topic: "s"}).Count, 3)
		want(t, "nor to the other upload", l.do(three).Code, errs.OK)
	})
}
