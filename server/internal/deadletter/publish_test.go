package deadletter

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/wire"
)

var errInjected = errors.New("injected")

// turn gives the only group with work one turn, and returns the limits of its queries. hook precedes each of them.
func (r *rig) turn(hook func(page int) error) (pages []int, err error) {
	r.t.Helper()
	groups := slices.Collect(r.relay.groups)
	if len(groups) != 1 {
		r.t.Fatalf("%d groups have work, want 1", len(groups))
	}
	r.beforeQuery = func(q *proto.Query) error {
		pages = append(pages, q.Max)
		if len(pages) > 100 {
			r.t.Fatalf("the turn does not end: %v", pages)
		}
		if hook == nil {
			return nil
		}
		return hook(len(pages))
	}
	defer func() { r.beforeQuery = nil }()
	err = r.relay.serve(r.t.Context(), groups[0])
	return pages, err
}

// rejectEach makes a dead letter of each letter of a text, and returns their IDs.
func (r *rig) rejectEach(letters string) (ids []proto.MessageID) {
	publish := proto.Publish{Topic: "orders"}
	for _, c := range []byte(letters) {
		publish.Messages = append(publish.Messages, proto.NewMessage{Body: []byte{c}, RetentionDefault: true})
	}
	r.do(&publish)
	for _, d := range r.settle("orders", proto.Reject) {
		ids = append(ids, d.ID)
	}
	return ids
}

// expectLetters consumes the notices of rejectEach, without running the relay.
func (r *rig) expectLetters(want string) {
	r.t.Helper()
	var got []byte
	for _, n := range r.consume() {
		got = append(got, n.PayloadBase64...)
		if len(n.PayloadBase64) != 1 {
			r.t.Errorf("a notice without its payload: %+v", n)
		}
	}
	if string(got) != want {
		r.t.Errorf("notices of %q, want %q", got, want)
	}
}

func TestPagesGrowUntilTheTurnEnds(t *testing.T) {
	r := newRig(t)
	r.reject(turnMax+75, proto.NewMessage{})
	pages, err := r.turn(nil)
	if want := append([]int{1, 8, 64}, slices.Repeat([]int{pageMax}, turnMax/pageMax)...); !slices.Equal(pages, want) || err != nil {
		t.Errorf("the first turn has the pages %v, %v; want %v", pages, err, want)
	}
	r.expectWaiting(2)
	if pages, err = r.turn(nil); !slices.Equal(pages, []int{1, 8}) || err != nil {
		t.Errorf("the second turn has the pages %v, %v", pages, err)
	}
	r.expectWaiting(0)
}

func TestGroupsArePaged(t *testing.T) {
	r := newRig(t)
	want := []string{"a", "b", "c", "d", "e"}
	for _, topic := range want {
		r.configure(topic, "failed")
		r.do(&proto.Publish{Topic: topic, Messages: []proto.NewMessage{{RetentionDefault: true}}})
		r.settle(topic, proto.Reject)
	}
	r.beforeQuery = func(q *proto.Query) error { q.Max = 2; return nil }
	var got []string
	for g := range r.relay.groups {
		got = append(got, g.Topic)
		if len(got) > len(want) {
			break
		}
	}
	if !slices.Equal(got, want) {
		t.Errorf("groups of %q, want %q", got, want)
	}
}

func TestUnreadableMessageIsPassedOverAndReported(t *testing.T) {
	const letters = "abcdefghi" // in pages of 1 and 8
	r := newRig(t)
	for _, i := range []int{0, 1, 4, 8} {
		r.unreadable = r.rejectEach(letters)[i]
		if pages, err := r.turn(nil); len(pages) != 2 || errs.CodeOf(err) != errs.Internal {
			t.Errorf("message %d: the pages %v, %v", i, pages, err)
		}
		r.expectLetters(letters[:i] + letters[i+1:])
		r.expectWaiting(1)

		r.unreadable = proto.MessageID{}
		if _, err := r.turn(nil); err != nil {
			t.Errorf("message %d, once it is readable: %v", i, err)
		}
		r.expectLetters(letters[i : i+1])
	}
}

func TestUnreadableMessageIsReportedAfterAnEmptyPage(t *testing.T) {
	r := newRig(t)
	ids := r.rejectEach("ab")
	r.unreadable = ids[0]
	_, err := r.turn(func(page int) error {
		if page == 2 {
			r.do(&proto.Parked{Topic: "orders", Group: "g", Op: proto.Drop, Max: 1, Filter: proto.ParkedFilter{IDs: ids[1:]}})
			r.markErr = errInjected // an empty page needs no log entry
		}
		return nil
	})
	if !errors.Is(err, errs.Of(errs.Internal)) || errors.Is(err, errInjected) {
		t.Errorf("the turn ends with %v", err)
	}
}

func TestDeletedMessagesNeedNoNotice(t *testing.T) {
	r := newRig(t)
	ids := r.rejectEach("abcdefghij")
	r.expired, r.vanished = ids[2], ids[5]
	if _, err := r.turn(nil); err != nil {
		t.Error(err)
	}
	r.expectLetters("abdeghij")
	r.expectWaiting(0)
}

func TestChangeOfTheTargetDuringATurn(t *testing.T) {
	r := newRig(t)
	r.rejectEach("abc")
	pages, err := r.turn(func(page int) error {
		if page == 2 {
			r.configure("orders", "")
		}
		return nil
	})
	if len(pages) != 2 || len(r.batches) != 1 || err != nil {
		t.Errorf("the pages %v, %d publishes, %v", pages, len(r.batches), err)
	}
	r.expectLetters("a")
	r.configure("orders", "failed")
	r.expect(2)
}

func TestNewTargetHasItsOwnRoutes(t *testing.T) {
	r := newRig(t)
	s := wire.Subscription{Topic: "other", ConsumerGroup: "refund", DeploymentID: "v2", URL: "http://127.0.0.1:3000/"}
	if _, _, _, err := r.pusher.Create(t.Context(), &s, false); err != nil {
		t.Fatal(err)
	}
	r.rejectEach("ab")
	_, err := r.turn(func(page int) error {
		if page == 2 {
			r.configure("orders", "other")
		}
		return nil
	})
	if ds := r.settle("other", proto.Acknowledge); err != nil || len(ds) != 1 || ds[0].Deployment != "v2" {
		t.Errorf("%+v, %v", ds, err)
	}
}

// Only a batch that does not fit is halved, and nothing overtakes a notice that is refused.
func TestPublishesAfterARefusedBatch(t *testing.T) {
	r := newRig(t)
	r.rejectEach("abcdefghi")
	_, err := r.turn(func(page int) error {
		if page == 2 {
			r.afterPublish = func(*raft.Reply) error { return errInjected }
		}
		return nil
	})
	if len(r.batches) != 2 || !errors.Is(err, errInjected) {
		t.Errorf("%d publishes, %v", len(r.batches), err)
	}
	r.expect(9)

	r.do(&proto.TopicSet{Topic: "full", Create: true, Settings: &proto.TopicSettings{DepthMax: 1}})
	r.configure("orders", "full")
	r.rejectEach("abcdefghi")
	r.batches = nil
	if _, err := r.turn(nil); len(r.batches) != 5 || errs.CodeOf(err) != errs.TopicFull { // of 1, and then 8, 4, 2 and 1
		t.Errorf("%d publishes, %v", len(r.batches), err)
	}
}

func TestFailureEndsTheTurn(t *testing.T) {
	r := newRig(t)
	for name, c := range map[string]struct {
		fault     func(page int) error
		published int
	}{
		"query":   {func(int) error { return errInjected }, 0},
		"routes":  {func(int) error { r.routesErr = errInjected; return nil }, 0},
		"publish": {func(int) error { r.afterPublish = func(*raft.Reply) error { return errInjected }; return nil }, 1},
		"mark":    {func(int) error { r.markErr = errInjected; return nil }, 1},
	} {
		r.rejectEach("abc")
		if pages, err := r.turn(c.fault); len(pages) != 1 || !errors.Is(err, errInjected) {
			t.Errorf("%s: the pages %v, %v", name, pages, err)
		}
		r.markErr, r.routesErr = nil, nil
		r.expectWaiting(3)
		r.expectLetters("abc"[:c.published])
		r.expect(3 - c.published)
	}
}

func TestFailedMarkOfAnIdleGroupIsReported(t *testing.T) {
	r := newRig(t)
	r.markErr = errInjected
	if err := r.relay.serve(t.Context(), &proto.GroupInfo{Topic: "orders", Name: "g"}); !errors.Is(err, errInjected) {
		t.Errorf("the turn ends with %v", err)
	}
}

func TestBatchesAreBounded(t *testing.T) {
	for name, m := range map[string]proto.NewMessage{
		"bodies":  {ContentType: "text/plain", Body: []byte(strings.Repeat("x", 7000))},
		"headers": {Headers: headers(fmt.Sprintf("a=%07000d", 0))},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t)
			r.reject(73, m)
			r.expect(73)
			// The last page has 64 notices, which fit in two batches.
			if len(r.batches) != 4 || slices.Max(r.batches) > batchBytesMax {
				t.Errorf("batches of %v bytes", r.batches)
			}
		})
	}
}

func TestNoticeAboveTheBoundKeepsItsPayload(t *testing.T) {
	r := newRig(t)
	r.reject(1, proto.NewMessage{ContentType: "text/plain", Body: make([]byte, limits.NoticePayloadBytesMax)})
	if n := r.expect(1)[0]; len(n.Payload) <= batchBytesMax { // JSON takes six bytes for each
		t.Errorf("a payload of %d bytes", len(n.Payload))
	}
}

func TestNoticeOfAMessageInParts(t *testing.T) {
	dead := proto.ParkedMessage{Delivery: proto.Delivery{ContentType: "text/plain", Large: &proto.Large{Bytes: 5 << 20}}}
	n := newNotice(proto.NewSealer(make([]byte, 32)), &proto.GroupInfo{}, &dead, routes{}).content
	if n.Bytes != 5<<20 || n.Payload != nil || n.PayloadBase64 != nil {
		t.Errorf("%+v", n)
	}
}

func TestNoticeThatCannotFitWaits(t *testing.T) {
	r := newRig(t)
	r.do(&proto.TopicSet{Topic: "failed", Create: true, Settings: &proto.TopicSettings{MessageBytesMax: 10}})
	r.rejectEach("a")
	if _, err := r.turn(nil); errs.CodeOf(err) != errs.MessageTooLarge {
		t.Errorf("the turn ends with %v", err)
	}
	r.do(&proto.TopicSet{Topic: "failed", Settings: &proto.TopicSettings{}})
	r.expect(1)
}
