package admin

import (
	"context"
	"fmt"
	"net/url"
	"strconv"
	"strings"
	"sync"
	"time"
	"unicode/utf8"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/server/internal/request"
	"tercet.dev/tercet/server/wire"
)

// parseOffset parses a query parameter as an offset. It returns 0 if the parameter is absent.
func parseOffset(q url.Values, name string) (uint64, *errs.Error) {
	text := q.Get(name)
	if text == "" {
		return 0, nil
	}
	v, err := strconv.ParseUint(text, 10, 64)
	if err != nil || text[0] == '+' {
		return 0, errs.New(errs.BadRequest, "%s must be an offset", name)
	}
	return v, nil
}

// browseFilter parses the filter parameters of listMessages.
func browseFilter(q url.Values) (f proto.MessageFilter, e *errs.Error) {
	if text := q.Get("state"); text != "" {
		state, ok := proto.ParseMessageState(text)
		if !ok || state == proto.StateReplaced {
			return f, errs.New(errs.BadRequest, "state must be delayed, ready, leased, waiting, parked, acknowledged, cancelled or lost")
		}
		f.State = state
		if state > proto.StateDelayed && q.Get("group") == "" {
			return f, errs.New(errs.BadRequest, "a state other than delayed needs a group")
		}
	}
	f.Since, e = parseTime("since", q.Get("since"))
	if e != nil {
		return f, e
	}
	f.Until, e = parseTime("until", q.Get("until"))
	if e != nil {
		return f, e
	}
	f.Header, f.Value = strings.ToLower(q.Get("header")), q.Get("value")
	if f.Header == "" && f.Value != "" || f.Header != "" && !request.ValidToken(f.Header) {
		return f, errs.New(errs.BadRequest, "header must be a valid header name, and value needs header")
	}
	return f, nil
}

// listMessages handles GET /v1/topics/{topic}/messages. It lists stored messages from an offset, optionally filtered by state, time,
// key, header or text. Delayed messages have no offset yet, so they are paged with ?after=.
func (o Options) listMessages(x *request.Context) (any, *errs.Error) {
	q, limit, e := readPage(x)
	if e != nil {
		return nil, e
	}
	from, e := parseOffset(q, "from")
	if e != nil {
		return nil, e
	}
	filter, e := browseFilter(q)
	if e == nil {
		filter.Key, e = keyParam(x, q, false)
	}
	if e != nil {
		return nil, e
	}
	s := scan{
		x: x, text: []byte(q.Get("text")), limit: limit, bodies: q.Get("body") != "false", page: wire.Messages{Messages: []wire.BrowsedMessage{}},
		browse: query.Browse{Topic: x.Topic, Group: o.groupOf(x.Topic, q.Get("group")), From: from, Filter: filter},
	}
	if len(s.text) > SearchTextMax {
		return nil, errs.New(errs.BadRequest, "text must have at most %d bytes", SearchTextMax)
	}
	if len(s.text) > 0 {
		s.page.Searched = &s.searched
	}
	e = s.setCursor(q.Get("after"))
	if e != nil {
		return nil, e
	}
	return inSlot(x, func(ctx context.Context) (any, *errs.Error) {
		e = s.run(ctx)
		if e != nil {
			return nil, e
		}
		return s.page, nil
	})
}

// messageOf converts a message to its JSON form in the /v1 API.
func messageOf(sealer *proto.Sealer, d *proto.Delivery, body bool) wire.BrowsedMessage {
	m := wire.BrowsedMessage{
		MessageID: sealer.MessageID(d.ID), Offset: d.Receipt.Offset, Timestamp: request.FormatTime(d.PublishedAt), ExpiresAt: request.FormatTime(d.ExpiresAt),
		ContentType: request.ContentType(d), DeploymentID: d.Deployment, Bytes: int64(len(d.Body)), Headers: request.HeaderMap(d.Headers),
	}
	switch {
	case d.Large != nil:
		m.Bytes = d.Large.Bytes
	case body:
		m.Body = d.Body
	}
	return m
}

// showTimeline handles GET /v1/topics/{topic}/messages/{messageId}.
func showTimeline(x *request.Context) (any, *errs.Error) { return serveTimeline(x, x.Topic) }

// findMessage handles GET /v1/messages/{messageId}.
func findMessage(x *request.Context) (any, *errs.Error) {
	if e := x.NeedLevel(feature.Level10, "finding a message by its ID alone"); e != nil {
		return nil, e
	}
	return serveTimeline(x, "")
}

// serveTimeline returns a message's timeline. Without a topic it searches for one, and adds the body.
func serveTimeline(x *request.Context, topic string) (any, *errs.Error) {
	id, sealer, e := x.ParseMessageID(x.Param("messageId"))
	if e != nil {
		return nil, e
	}
	verify := x.R.URL.Query().Get("verify")
	if verify != "" && verify != "true" && verify != "false" {
		return nil, errs.New(errs.BadRequest, "verify must be true or false")
	}
	return inSlot(x, func(ctx context.Context) (any, *errs.Error) {
		searches := topic == ""
		if searches {
			topic, e = locate(ctx, x, id.Original())
			if e != nil {
				return nil, e
			}
		}
		timeline, e := x.Query(ctx, query.Timeline{Topic: topic, ID: id.Original()})
		if e != nil && e.Code == errs.MessageNotFound && id.Kind == proto.KindDuplicate && verify != "true" {
			// An idempotency key outlasts a message that was cancelled or removed.
			return wire.Timeline{MessageID: sealer.MessageID(id), Topic: topic, State: "gone", DuplicateOf: sealer.MessageID(id.Original()), Groups: []wire.GroupTimeline{}}, nil
		}
		if e != nil {
			return nil, notInTopic(e, topic)
		}
		out := timelineOf(topic, sealer, timeline)
		if id.Kind == proto.KindDuplicate {
			out.MessageID, out.DuplicateOf = sealer.MessageID(id), out.MessageID
		}
		if searches && timeline.Message.Large == nil {
			out.Body = timeline.Message.Body
			x.ChargeBytes(int64(len(out.Body)))
		}
		if verify == "true" {
			if out.ReplacedBy != "" {
				return nil, errs.New(errs.MessageNotFound, "the message was replaced by %s, so it has no payload to verify", out.ReplacedBy)
			}
			if x.Cluster == nil {
				return nil, errs.New(errs.Unsupported, "this backend has no replicas to verify")
			}
			out.Zones = verifyCopies(ctx, x, query.Verify{Topic: topic, ID: id.Original()}, timeline)
			same := true
			for i := range out.Zones {
				same = same && out.Zones[i].Same
			}
			out.Verified = &same
		}
		return out, nil
	})
}

func timelineOf(topic string, sealer *proto.Sealer, s *proto.Timeline) wire.Timeline {
	d := &s.Message
	if s.State == proto.StateReplaced {
		return wire.Timeline{MessageID: sealer.MessageID(d.ID), Topic: topic, State: s.State.String(), Groups: []wire.GroupTimeline{},
			ReplacedBy: sealer.MessageID(s.ReplacedBy), ReplacedAt: request.FormatTime(s.ReplacedAt)}
	}
	out := wire.Timeline{
		MessageID: sealer.MessageID(d.ID), Topic: topic, State: "visible", Offset: d.Receipt.Offset, PublishedAt: request.FormatTime(d.PublishedAt), VisibleAt: request.FormatTime(s.VisibleAt),
		ExpiresAt: request.FormatTime(d.ExpiresAt), ContentType: request.ContentType(d), DeploymentID: d.Deployment, Headers: request.HeaderMap(d.Headers), Bytes: s.Bytes, CRC32C: crcText(s.CRC),
		Groups: make([]wire.GroupTimeline, 0, len(s.Groups)),
	}
	if s.State == proto.StateDelayed {
		out.State = "delayed"
	}
	for _, g := range s.Groups {
		reason := g.Reason.String()
		if g.State == proto.StateLost {
			reason = g.Loss.String()
		}
		var path string
		if !utf8.ValidString(g.Group) {
			path = strings.ReplaceAll(url.QueryEscape(g.Group), "+", "%20")
		}
		out.Groups = append(out.Groups, wire.GroupTimeline{
			Group: g.Group, GroupPath: path, State: g.State.String(), Deliveries: g.Count, Consumer: g.Consumer, By: g.By, LeasedAt: request.FormatTime(g.LeasedAt), LeasedUntil: request.FormatTime(g.LeasedUntil), NextAt: request.FormatTime(g.NextAt),
			ParkedAt: request.FormatTime(g.ParkedAt), Reason: reason, LastError: g.Error, FirstError: g.FirstError,
			RedrivenAt: request.FormatTime(g.RedrivenAt), EndedAt: request.FormatTime(g.EndedAt),
		})
	}
	return out
}

func crcText(crc uint32) string { return fmt.Sprintf("%08x", crc) }

// A member has verifyTimeout to read a message, plus one second for every verifyRate bytes.
const (
	verifyTimeout = 3 * time.Second
	verifyRate    = 10 << 20
)

// verifyCopies has every member read the message from its own disk, and compares the size and checksum with those of the publish.
func verifyCopies(ctx context.Context, x *request.Context, r query.Verify, sent *proto.Timeline) []wire.ZoneCopy {
	nodes := x.Backend.Status().Nodes
	if x.Cells != nil {
		nodes = x.Cells.MembersOf(r.ID)
	}
	copies := make([]wire.ZoneCopy, len(nodes))
	ctx, cancel := context.WithTimeout(ctx, verifyTimeout+time.Duration(sent.Bytes)*time.Second/verifyRate)
	defer cancel()
	var wg sync.WaitGroup
	for i, n := range nodes {
		wg.Go(func() {
			c := wire.ZoneCopy{Node: n.ID, Zone: n.Zone}
			member := func(q proto.Query) (proto.Answer, error) { return x.Cluster.QueryMember(ctx, n.ID, q) }
			sum, err := query.With(member, r)
			// A follower may have the entry on disk but not have applied it yet.
			for behind := time.Now().Add(verifyTimeout / 2); notApplied(err) && time.Now().Before(behind); {
				syncutil.Sleep(ctx, pollInterval)
				sum, err = query.With(member, r)
			}
			if err != nil {
				c.Error = errs.From(err).Text()
			} else {
				c.Bytes, c.CRC32C = sum.Bytes, crcText(sum.CRC)
				c.Same = sum.Bytes == sent.Bytes && sum.CRC == sent.CRC
			}
			copies[i] = c
		})
	}
	wg.Wait()
	return copies
}

// notApplied reports whether a member's error may only mean that it has not applied the publish yet.
func notApplied(err error) bool {
	code := errs.CodeOf(err)
	return code == errs.MessageNotFound || code == errs.TopicNotFound
}
