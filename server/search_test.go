package server

import (
	"bytes"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/server/internal/admin"
	"tercet.dev/tercet/server/wire"
)

// search follows a listing to its end. It returns the IDs found and the number of bodies that each request searched.
func (m manager) search(topic, query string) (ids []string, searched []int) {
	m.t.Helper()
	for page := (wire.Messages{}); len(searched) == 0 || page.Next != 0 || page.After != ""; {
		path := fmt.Sprintf("/v1/topics/%s/messages?%s&from=%d&after=%s", topic, query, page.Next, url.QueryEscape(page.After))
		page = wire.Messages{Searched: new(int)}
		m.do(200, "GET", path, "", &page)
		for _, message := range page.Messages {
			ids = append(ids, message.MessageID)
		}
		searched = append(searched, *page.Searched)
		if len(searched) > 1000 {
			m.t.Fatalf("%s does not end", path)
		}
	}
	return ids, searched
}

// sendMany publishes n messages in batches of 100.
func sendMany(t testing.TB, base, topic string, n int, body func(i int) []byte) {
	t.Helper()
	for i := 0; i < n; {
		var frames []byte
		for end := min(i+100, n); i < end; i++ {
			frames = wire.AppendFrame(frames, nil, body(i))
		}
		expect(t, call(t, "POST", base+"/api/v3/topic/"+topic+"/batch", frames, "Content-Type", wire.MediaBatch), 200, "")
	}
}

// TestSearch finds visible and delayed messages by text, with every page size.
func TestSearch(t *testing.T) {
	_, base := start(t, Options{Backend: newNode(t)})
	m := manager{t, base}
	for state, delay := range map[string]string{"any": "0", "delayed": "600"} {
		var id []string
		for i, body := range []string{"needle", "hay", "a needle é", "", "NEEDLE", "\x00\xffneedle\xfe", "needl", "needle"} {
			id = append(id, sendMessage(t, base, state, []byte(body), wire.HeaderDelay, delay, "X-Odd", fmt.Sprint(i%2)))
		}
		for query, want := range map[string][]string{
			"text=needle":                            {id[0], id[2], id[5], id[7]},
			"text=needle&header=x-odd&value=1":       {id[5], id[7]},
			"text=needle&until=2001-01-01T00:00:00Z": nil,
			"text=e+%C3%A9":                          {id[2]},
			"text=%00%FF":                            {id[5]},
			"text=thread":                            nil,
			"since=2001-01-01T00:00:00Z":             id,
		} {
			for _, limit := range []int{1, 2, 3, 100} {
				if got, _ := m.search(state, fmt.Sprintf("%s&state=%s&limit=%d", query, state, limit)); !slices.Equal(got, want) {
					t.Errorf("%s, state %s, limit %d: got %v, want %v", query, state, limit, got, want)
				}
			}
		}
	}
	m.do(200, "GET", "/v1/topics/any/messages?text="+strings.Repeat("x", admin.SearchTextMax), "", nil)
	for _, query := range []string{"text=" + strings.Repeat("x", admin.SearchTextMax+1), "text=x&after=id:part:", "text=x&state=delayed&after=id:0:x"} {
		expect(t, call(t, "GET", base+"/v1/topics/any/messages?"+query, nil), 400, "bad_request")
	}
}

// TestSearchNeedsReceive checks that a token which may not read bodies cannot probe them either.
func TestSearchNeedsReceive(t *testing.T) {
	scopes := map[string]string{"admin": "admin", "monitor": "monitor", "publish": "publish", "other": "receive:other", "reader": "receive:t"}
	_, base := start(t, Options{Backend: newNode(t), Authorizer: authenticator(t, scopes, noLimits)})
	sendMessage(t, base, "t", []byte("secret"), "Authorization", "Bearer publish-secret")
	for name := range scopes {
		r := call(t, "GET", base+"/v1/topics/t/messages?text=secret&body=false", nil, "Authorization", "Bearer "+name+"-secret")
		if name == "reader" {
			expect(t, r, 200, "")
		} else {
			expect(t, r, 403, "forbidden")
		}
	}
}

// TestSearchIsBounded checks that a request stops at its limits, and that the next one misses nothing.
func TestSearchIsBounded(t *testing.T) {
	testenv.Bulk(t)
	_, base := start(t, Options{Backend: newNode(t)})
	m := manager{t, base}

	sendMany(t, base, "many", 10_500, func(i int) []byte { return fmt.Appendf(nil, "<%d>", i) })
	for _, text := range []string{"<9999>", "<10000>"} {
		if ids, searched := m.search("many", "text="+url.QueryEscape(text)); len(ids) != 1 || !slices.Equal(searched, []int{10_000, 500}) {
			t.Errorf("%s: found %v in pages of %v", text, ids, searched)
		}
	}

	// The words span a boundary between parts: the first, the one at which the first request stops, and a later one.
	body := make([]byte, admin.SearchBytesMax+2*limits.PartBytes)
	for word, at := range map[string]int{"early": limits.PartBytes, "limit": admin.SearchBytesMax, "later": len(body) - limits.PartBytes} {
		copy(body[at-2:], word)
	}
	for state, delay := range map[string]string{"any": "0", "delayed": "600"} {
		large := sendMessage(t, base, state, body, wire.HeaderDelay, delay)
		small := sendMessage(t, base, state, []byte("early limit later small"), wire.HeaderDelay, delay)
		for word, want := range map[string]struct {
			ids      []string
			searched []int
		}{
			"early": {[]string{large, small}, []int{2}},
			"limit": {[]string{large, small}, []int{0, 2}},
			"later": {[]string{large, small}, []int{0, 2}},
			"small": {[]string{small}, []int{0, 2}},
		} {
			if ids, searched := m.search(state, "text="+word+"&state="+state); !slices.Equal(ids, want.ids) || !slices.Equal(searched, want.searched) {
				t.Errorf("%s, state %s: found %v in pages of %v, want %v", word, state, ids, searched, want)
			}
		}
	}

	const size = 900 << 10
	for range 20 {
		sendMessage(t, base, "heavy", body[:size])
	}
	if ids, searched := m.search("heavy", "text=early&body=false"); len(ids) != 20 || searched[0] != admin.SearchBytesMax/size+1 {
		t.Errorf("found %d of 20 in pages of %v", len(ids), searched)
	}
}

// BenchmarkSearch searches 200,000 messages of 1 KiB to the end.
func BenchmarkSearch(b *testing.B) {
	_, base := start(b, Options{Backend: newNode(b)})
	padding := bytes.Repeat([]byte("lorem ipsum "), 85)
	sendMany(b, base, "t", 200_000, func(i int) []byte { return fmt.Appendf(nil, "%s(%d)", padding, i) })
	for name, query := range map[string]string{"text": "text=(199999)", "time": "since=" + time.Now().Add(time.Hour).UTC().Format(time.RFC3339)} {
		b.Run(name, func(b *testing.B) {
			var searched []int
			for b.Loop() {
				_, searched = manager{b, base}.search("t", query)
			}
			b.ReportMetric(float64(len(searched)), "requests/op")
		})
	}
}
