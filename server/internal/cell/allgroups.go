package cell

import (
	"cmp"
	"maps"
	"slices"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/server/internal/cell/network"
	"tercet.dev/tercet/server/internal/cell/route"
)

// allGroups lists the groups of all topics in the cells that are up.
func (x reader) allGroups(q proto.Query) (proto.Answer, error) {
	cells := route.Union(x.reachable(x.view.IDs()), []route.Cell{x.view.Self})
	for {
		answers, failures := network.Each(cells, func(cell route.Cell) (proto.Answer, error) { return x.in(cell, q) })
		if err := cmp.Or(failures...); err != nil {
			return proto.Answer{}, err
		}
		groups, last := x.mergePages(cells, answers)
		if most := max(q.Max, 1); len(groups) > 0 || last == nil {
			return proto.Answer{Groups: groups[:min(len(groups), most)], More: last != nil || len(groups) > most}, nil
		}
		q.Topic, q.After = last.Topic, last.Name // the page had only topics that have left their cell
	}
}

// mergePages merges one page of groups from each cell. If any is truncated, the result ends at last, the lowest end of such a page.
func (x reader) mergePages(cells []route.Cell, pages []proto.Answer) (groups []proto.GroupInfo, last *proto.GroupInfo) {
	included := func(g *proto.GroupInfo) bool {
		return last == nil || cmp.Or(cmp.Compare(g.Topic, last.Topic), cmp.Compare(g.Name, last.Name)) <= 0
	}
	for _, p := range pages {
		if p.More && included(&p.Groups[len(p.Groups)-1]) {
			last = &p.Groups[len(p.Groups)-1]
		}
	}
	byTopic := map[string][]proto.GroupInfo{}
	for i, p := range pages {
		for j := range p.Groups {
			if g := &p.Groups[j]; included(g) && x.view.Route(g.Topic).Holds(cells[i]) {
				byTopic[g.Topic] = mergeGroups(byTopic[g.Topic], p.Groups[j:j+1], cells[i])
			}
		}
	}
	for _, topic := range slices.Sorted(maps.Keys(byTopic)) {
		if d := x.view.Route(topic).Desired; d.Active() {
			d.AddRetired(byTopic[topic])
		}
		groups = append(groups, byTopic[topic]...)
	}
	return groups, last
}
