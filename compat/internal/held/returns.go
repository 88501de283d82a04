package held

import (
	"strconv"

	"github.com/prometheus/client_golang/prometheus"

	"tercet.dev/tercet/compat/internal/commands/argv"
	"tercet.dev/tercet/engine/kv"
)

// The reasons for a return, in the log and the metric.
const (
	lostConnection = "connection"
	nodeOutage     = "outage"
	nodeRestarted  = "restart"
	nodeSilent     = "silence"
)

func newCounter() *prometheus.CounterVec {
	c := prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "tercet_compat_pops_returned_total", Help: "Popped elements that this node put back because no client confirmed them, by reason.",
	}, []string{"reason"})
	for _, reason := range []string{lostConnection, nodeOutage, nodeRestarted, nodeSilent} {
		c.WithLabelValues(reason)
	}
	return c
}

// putBack returns the holds of any holder, and reports whether it has finished. The latest pop must come first, so that a list regains
// its order. beat is as for kv.HoldReturn.
func (h *Holder) putBack(holder []byte, beat int64, tickets []kv.Ticket, reason string) bool {
	for len(tickets) > 0 {
		reply := h.commit([]byte(kv.HoldReturn), holder, decimal(beat), encodeTickets(tickets[:min(len(tickets), kv.TicketsMax)]))
		if reply.IsNull() {
			return false
		}
		tickets = tickets[reply.Items[0].Int:]
		h.report(reply.Items[1:], nodeOf(holder), reason)
	}
	return true
}

// report counts returned pages, and logs a line for each key.
func (h *Holder) report(pages []kv.Value, node, reason string) {
	type outcome struct {
		db       int64
		key      string
		restored bool
	}
	elements := map[outcome]int64{}
	for _, page := range pages {
		elements[outcome{page.Items[0].Int, argv.Clip(page.Items[1].Bytes, 128), page.Items[3].Int != 0}] += page.Items[2].Int
	}
	for o, n := range elements {
		escaped := strconv.Quote(o.key)
		fields := []any{"key", escaped[1 : len(escaped)-1], "database", o.db, "elements", n, "popped_at", node, "reason", reason}
		if !o.restored {
			h.log.Error("unconfirmed pops are lost: their key was overwritten with another type", fields...)
			continue
		}
		h.log.Warn("returned unconfirmed pops", fields...)
		h.Returned.WithLabelValues(reason).Add(float64(n))
	}
}

func nodeOf(holder []byte) string { return string(holder[:max(len(holder)-nonceBytes, 0)]) }
