package desired

import (
	"slices"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/limits"
)

// A Share is what one cell added to the topic's counters when it left the route. It is kept apart because
// the cell may return from a backup, with counters of its own.
type Share struct {
	// ID names the cell and its incarnation of the topic.
	ID        uint64 `json:"id"`
	Published uint64 `json:"published"`
	Bytes     uint64 `json:"bytes"`
}

// sharesMax bounds the shares of a topic or group, and groupSharesMax those of all its groups.
const sharesMax, groupSharesMax = 64, 2 * limits.GroupsPerTopicMax

// Retire keeps the counters of a cell that leaves the route, as the share with that ID.
func (t *Topic) Retire(version, id uint64, topic *proto.TopicInfo, groups []proto.GroupInfo) {
	t.Import(version, topic.Settings, groups)
	t.Published, t.Bytes = t.Published+topic.Published, t.Bytes+topic.Bytes
	if topic.Published > 0 {
		t.Shares = append(t.Shares[max(len(t.Shares)+1-sharesMax, 0):], Share{id, topic.Published, topic.Bytes})
	}
	for i := range groups {
		if part := &groups[i]; part.Delivered+part.Acknowledged+part.Lost.Total()+part.Lost.Cancelled() > 0 {
			g, share := t.Group(part.Name), sum(*part)
			share.Incarnation = id
			shares := append(g.shares(), share)
			if excess := len(shares) - min(sharesMax, max(groupSharesMax/len(t.Groups), 1)); excess > 0 {
				shares = slices.Replace(shares, 0, excess+1, sum(shares[:excess+1]...))
			}
			t.setShares(*g, shares)
		}
	}
}

// Reinstate undoes Retire for a cell that is a holder again.
func (t *Topic) Reinstate(id uint64) {
	if i := slices.IndexFunc(t.Shares, func(s Share) bool { return s.ID == id }); i >= 0 {
		t.Published, t.Bytes = t.Published-t.Shares[i].Published, t.Bytes-t.Shares[i].Bytes
		t.Shares = slices.Delete(t.Shares, i, i+1)
	}
	for _, g := range t.Groups {
		t.setShares(*g, slices.DeleteFunc(g.shares(), func(s proto.GroupInfo) bool { return s.Incarnation == id }))
	}
}

func (g *Group) shares() []proto.GroupInfo {
	raw := g.Shares
	if raw == nil {
		raw = g.Retired
	}
	a, _ := proto.DecodeAnswer(raw) // it is empty, or setShares wrote it
	return a.Groups
}

func (t *Topic) setShares(g Group, shares []proto.GroupInfo) {
	encode := func(groups ...proto.GroupInfo) []byte {
		return proto.AppendAnswer(nil, &proto.Answer{Groups: groups})
	}
	switch g.Retired, g.Shares = nil, nil; {
	case len(shares) == 1:
		g.Retired = encode(shares...)
	case len(shares) > 1:
		g.Retired, g.Shares = encode(sum(shares...)), encode(shares...)
	}
	t.Put(g)
}

func sum(parts ...proto.GroupInfo) (total proto.GroupInfo) {
	for i := range parts {
		AddCounters(&total, &parts[i])
	}
	return total
}

// AddRetired adds the counters of the cells that have left the route to groups.
func (t *Topic) AddRetired(groups []proto.GroupInfo) {
	for i := range groups {
		if g := t.Group(groups[i].Name); g != nil && g.Retired != nil {
			if a, _ := proto.DecodeAnswer(g.Retired); len(a.Groups) == 1 { // Retire wrote it
				AddCounters(&groups[i], &a.Groups[0])
			}
		}
	}
}

// AddCounters adds the cumulative counters of one cell's part of a group to g.
func AddCounters(g, part *proto.GroupInfo) {
	g.Delivered, g.Redelivered = g.Delivered+part.Delivered, g.Redelivered+part.Redelivered
	g.Acknowledged += part.Acknowledged
	g.Lost, g.LostAt = g.Lost.Plus(part.Lost), max(g.LostAt, part.LostAt)
}
