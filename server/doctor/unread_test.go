package doctor

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/wire"
)

func TestUnreadMessagesAreReportedInTime(t *testing.T) {
	const day = 24 * time.Hour
	now := time.Now()
	for name, test := range map[string]struct {
		age, retention, lastRead time.Duration
		want                     bool
	}{
		"just sent":                    {time.Minute, day, 0, false},
		"old":                          {StuckAfter, day, 0, true},
		"half of a short retention":    {2 * time.Minute, 4 * time.Minute, 0, true},
		"a reader that blocks since":   {3 * day, 7 * day, 3 * day, false},
		"a reader that left before it": {time.Hour, day, 2 * time.Hour, true},
	} {
		r := wire.Readers{PublishedAt: now.Add(-test.age), ExpiresAt: now.Add(test.retention - test.age)}
		if test.lastRead > 0 {
			r.AskedSecondsAgo = new(uint32(test.lastRead / time.Second))
		}
		if got := expiresUnread(r, now, StuckAfter); got != test.want {
			t.Errorf("%s: %v", name, got)
		}
	}
}

func TestTheMostUrgentUnreadTopicsAreNamed(t *testing.T) {
	f := Facts{Time: time.Now(), Unread: []Unread{{Topic: "preview__pr-1__orders"}, {Topic: "orders", Group: "g"}}}
	for i := range 100 {
		f.Unread = append(f.Unread, Unread{Topic: fmt.Sprint("t", i), ExpiresAt: f.Time.Add(time.Duration(100-i) * time.Hour)})
	}
	f.OmitPreviews()
	got := diagnoseUnread(&f)
	if len(got) != unreadFindingsMax+1 || got[0].Topic != "t99" || !strings.HasSuffix(got[unreadFindingsMax].Message, "at least 80") {
		t.Errorf("%+v", got)
	}
}

func TestIncompleteCheckWarnsOnlyBesideAnUnreadTopic(t *testing.T) {
	for want, unread := range map[Status][]Unread{OK: nil, Warning: {{Topic: "t"}}} {
		if got := diagnoseUnread(&Facts{UnreadIncomplete: true, Unread: unread})[0]; got.Status != want || !strings.HasPrefix(got.Message, "not all topics") {
			t.Errorf("with %d unread topics: %+v", len(unread), got)
		}
	}
}

func TestCheckThatCannotListTopicsIsIncomplete(t *testing.T) {
	web := httptest.NewServer(http.NotFoundHandler())
	defer web.Close()
	c, err := api.New(api.Options{Servers: []string{web.URL}, Patience: -1})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	var f Facts
	f.gatherUnread(t.Context(), c, StuckAfter)
	if got := diagnoseUnread(&f); len(got) != 1 || !strings.HasPrefix(got[0].Message, "not all topics") {
		t.Errorf("%+v", got)
	}
}
