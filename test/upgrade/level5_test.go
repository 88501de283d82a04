package upgrade

import (
	"crypto/sha256"
	"fmt"
	"strings"

	"github.com/valkey-io/valkey-go"

	"tercet.dev/tercet/server/wire/forward"
)

// populateLevel5 adds sparse index rows, merged SETs, the ring of deletions, loss ranges and regional keys. No request shows the ring,
// but the state hash covers it.
func (d *dataset) populateLevel5(s *session) {
	x := d.expand
	call := func(request, body string) { s.t.Helper(); s.call(x(request), x(body)) }

	// Each entry is a block, and only one block in 16 has index rows.
	for i := 1; i <= 40; i++ {
		s.command(x(fmt.Sprintf("XADD $sparse %d-1 n %d", i, i)))
		if i%7 == 0 {
			d.reads = append(d.reads, fmt.Sprintf("XRANGE $sparse %d + COUNT 2", i), fmt.Sprintf("XREVRANGE $sparse %d - COUNT 2", i))
		}
	}

	s.command(x("SET $merged:3 old EX 60"))
	var sets valkey.Commands
	for i := range 20 {
		sets = append(sets, s.resp.B().Set().Key(x(fmt.Sprint("$merged:", i%5))).Value(fmt.Sprint(i)).Build())
	}
	for _, reply := range s.resp.DoMulti(s.t.Context(), sets...) {
		if err := reply.Error(); err != nil {
			s.t.Fatal(err)
		}
	}
	s.command(x("DEL $merged:0 $merged:1"))
	d.reads = append(d.reads, "MGET $merged:0 $merged:1 $merged:2 $merged:3 $merged:4", "TTL $merged:3")

	call("PUT /v1/topics/$ranges/groups/g", `{"settings":{"maxDeliveries":1}}`)
	for _, body := range []string{"fails", "acknowledged", "skipped"} {
		d.reads = append(d.reads, "GET /v1/topics/$ranges/messages/"+s.publish(x("$ranges"), body))
	}
	leased := s.receive(x("$ranges"), "g", 2, nil)
	call("PATCH /api/v3/topic/$ranges/consumer/g/lease/"+leased[0].Receipt, `{"release":true,"visibilityTimeoutSeconds":0}`)
	call("DELETE /api/v3/topic/$ranges/consumer/g/lease/"+leased[1].Receipt, "")
	call("POST /v1/topics/$ranges/groups/g/seek", `{"at":"end"}`)

	d.relocate(s, "purged")
	call("POST /v1/topics/$regional/purge", "")
}

// relocate publishes as a neighbouring region does. The body is also the publish ID.
func (d *dataset) relocate(s *session, body string) {
	s.t.Helper()
	caller := fmt.Sprintf("%x", sha256.Sum256([]byte(adminToken)))
	header := map[string]string{forward.HeaderCaller: caller, forward.HeaderPublishID: d.expand("$" + body)}
	s.ok("publish from a region", s.http.Do(s.t.Context(), "POST", d.expand("/regions/iad1/api/v3/topic/$regional"), header, strings.NewReader(body)))
}

func (d *dataset) useLevel5(s *session) {
	d.relocate(s, "purged") // a regional key outlives a purge
	d.relocate(s, "new")
	s.drain(d.expand("$regional"), "g", nil, "new")
}
