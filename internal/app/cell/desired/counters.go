package desired

import "tercet.dev/tercet/engine"

// Retire keeps the counters of a cell that leaves the route.
func (t *Topic) Retire(version uint64, topic *engine.TopicInfo, groups []engine.GroupInfo) {
	t.Import(version, topic.Settings, groups)
	t.Published, t.Bytes = t.Published+topic.Published, t.Bytes+topic.Bytes
	for i := range groups {
		if g := &groups[i]; g.Delivered+g.Acknowledged+g.Lost.Total() > 0 {
			sum := []engine.GroupInfo{{Name: g.Name}}
			t.AddRetired(sum)
			AddCounters(&sum[0], g)
			t.Group(g.Name).Retired = engine.AppendAnswer(nil, &engine.Answer{Groups: sum})
		}
	}
}

// AddRetired adds the counters of the cells that have left the route to groups.
func (t *Topic) AddRetired(groups []engine.GroupInfo) {
	for i := range groups {
		if g := t.Group(groups[i].Name); g != nil && g.Retired != nil {
			if a, _ := engine.DecodeAnswer(g.Retired); len(a.Groups) == 1 { // Retire wrote it
				AddCounters(&groups[i], &a.Groups[0])
			}
		}
	}
}

// AddCounters adds the cumulative counters of one cell's part of a group to g.
func AddCounters(g, part *engine.GroupInfo) {
	g.Delivered, g.Redelivered = g.Delivered+part.Delivered, g.Redelivered+part.Redelivered
	g.Acknowledged += part.Acknowledged
	g.Lost, g.LostAt = g.Lost.Plus(part.Lost), max(g.LostAt, part.LostAt)
}
