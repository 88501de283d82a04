package streamcmd

import (
	"cmp"
	"math"
	"slices"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
)

// The engine bounds what one command delivers. A client that pages with COUNT takes a short reply for
// the last, so further commands deliver the remainder.

const errDeliveryTooLarge = "ERR the reply would be too large: the entries stay pending, ask for fewer at a time"

// DeliveryCut reports whether the engine has delivered less than an XREADGROUP or XCLAIM asked for.
func DeliveryCut(cmd proto.Command, r *proto.Result) bool {
	if r.Count == 0 || r.Code != errs.OK || r.Stream == nil {
		return false
	}
	read, ok := cmd.(*proto.StreamReadGroup)
	return ok && read.Size == 0 || cmd.Kind() == proto.CmdStreamClaim
}

// FinishDelivery adds the rest to a result for which DeliveryCut holds. If apply returns a code other
// than OK, the result stays cut. began is when the caller took the result.
func FinishDelivery(cmd proto.Command, r *proto.Result, began time.Time, apply func(proto.Command) proto.Result) {
	if read, ok := cmd.(*proto.StreamReadGroup); ok {
		finishReadGroup(read, r, began, apply)
		return
	}
	rest := *cmd.(*proto.StreamClaim)
	rest.RestMiB = 0
	for r.Stream = (&proto.StreamResult{Entries: slices.Clip(r.Stream.Entries)}); r.Count > 0; {
		rest.IDs = rest.IDs[len(rest.IDs)-int(r.Count):]
		page := apply(&rest)
		if page.Code != errs.OK {
			return
		}
		r.Count = page.Count
		if page.Stream != nil {
			r.Stream.Entries = append(r.Stream.Entries, page.Stream.Entries...)
		}
	}
}

// claimMargin exceeds the time that the first part of a delivery has taken.
const claimMargin = 5 * time.Second

func finishReadGroup(cmd *proto.StreamReadGroup, r *proto.Result, began time.Time, apply func(proto.Command) proto.Result) {
	first := r.Stream.Reads
	total := cmp.Or(cmd.Total, math.MaxUint64) - uint64(r.Given())
	r.Stream, r.Count = &proto.StreamResult{}, 0
	for _, p := range cmd.Streams {
		read := proto.StreamRead{Key: p.Key, From: p.ID, Cut: true} // the engine omits a stream of which nothing fit
		if len(first) > 0 && first[0].Key == p.Key {
			read, first = first[0], first[1:]
			read.Entries = slices.Clip(read.Entries)
		}
		for read.Cut && r.Count == 0 {
			rest, n := *cmd, len(read.Entries)
			rest.Count = min(total, cmp.Or(cmd.Count, math.MaxUint64)-uint64(n))
			if rest.Count == 0 {
				break
			}
			if n > 0 && !p.New {
				p.ID = read.Entries[n-1].ID
			} else if n > 0 && cmd.Claim { // do not claim what this reply already has
				rest.ClaimIdle = max(cmd.ClaimIdle, (time.Since(began) + claimMargin).Milliseconds())
			}
			rest.Streams, rest.RestMiB = []proto.StreamPosition{p}, 0
			page := apply(&rest)
			read.Cut = page.Count > 0
			if page.Code != errs.OK {
				r.Count = 1
			} else if page.Given() > 0 {
				read.Entries = append(read.Entries, page.Stream.Reads[0].Entries...)
				total -= uint64(page.Given())
			}
		}
		if len(read.Entries) > 0 || !p.New && r.Count == 0 {
			r.Stream.Reads = append(r.Stream.Reads, read)
		}
	}
}
