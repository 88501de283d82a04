package console

import (
	"bytes"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/nodetest"
)

func TestKeyValues(t *testing.T) {
	t.Parallel()
	node := nodetest.Start(t, 1)[0]
	s := newSite(t, node)
	run := func(command string) {
		t.Helper()
		call := &proto.Call{DB: 2, Args: bytes.Split([]byte(command), []byte(" "))}
		if r, err := node.Propose(t.Context(), raft.Proposal{Command: call.AppendTo(nil)}); err != nil || r.Code != errs.OK {
			t.Fatal(r.Code, err)
		}
	}
	pathOf := func(name, cursor string) string {
		return "/v1/console/valkey/value?" + url.Values{"db": {"2"}, "key": {escape(name)}, "cursor": {cursor}}.Encode()
	}
	const elements = 1200
	numbers := ""
	for i := range elements {
		numbers += fmt.Sprint(" ", i)
	}
	long := strings.Repeat("x", pageReadBytes)
	for _, command := range []string{"rpush list", "sadd set", "hset hash", "zadd zset"} {
		run(command + numbers)
	}
	run("mset orders\xff/ " + long)
	run("rpush large " + long + " " + long)

	lengths := map[string]int64{}
	for _, k := range call[keysResponse](s, "root", "GET", "/v1/console/valkey/keys?db=2", "").Keys {
		lengths[unescape(k.Path)] = *k.Length
	}
	for name, want := range map[string]int{"list": elements, "set": elements, "hash": elements / 2, "zset": elements / 2} {
		seen, pages := map[string]bool{}, 0
		for cursor := ""; pages == 0 || cursor != ""; pages++ {
			page := call[valueResponse](s, "root", "GET", pathOf(name, cursor), "")
			for _, row := range page.Rows {
				seen[string(row.Cells[len(row.Cells)-1].Body)] = true
			}
			cursor = page.Next
		}
		if len(seen) != want || lengths[name] != int64(want) || pages < 2 {
			t.Errorf("%s has length %d, and %d elements on %d pages; want %d", name, lengths[name], len(seen), pages, want)
		}
	}
	if text := call[valueResponse](s, "root", "GET", pathOf("orders\xff/", ""), "").Text; len(text.Body) != bodyBytesMax || text.Bytes != pageReadBytes {
		t.Errorf("a long string: %d of %d bytes", len(text.Body), text.Bytes)
	}
	if page := call[valueResponse](s, "root", "GET", pathOf("large", ""), ""); len(page.Rows) != 1 || len(page.Rows[0].Cells[1].Body) != cellBytesMax || page.Next != "1" {
		t.Errorf("long elements: %d rows, next %q", len(page.Rows), page.Next)
	}
	if got := call[valueResponse](s, "root", "GET", pathOf("missing", ""), "").Type; got != "none" {
		t.Errorf("a missing key has the type %s", got)
	}
	for _, name := range []string{"list", "hash"} {
		if w := s.do("root", "GET", pathOf(name, "x"), ""); w.Code != http.StatusBadRequest {
			t.Errorf("a bad cursor of a %s: %d %s", name, w.Code, w.Body)
		}
	}

	for token := range testScopes {
		for name, allowed := range map[string]string{"list": "root", "orders\xff/": "root support"} {
			if w := s.do(token, "GET", pathOf(name, ""), ""); (w.Code == http.StatusOK) != strings.Contains(allowed, token) {
				t.Errorf("%q as %s: %d", name, token, w.Code)
			}
		}
	}
}
