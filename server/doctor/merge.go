package doctor

import (
	"slices"
	"strings"
)

// mergeNodes makes one finding of the problems that name a node and have the same check, cell, status and fix.
func mergeNodes(nodes []Node, findings []Finding) (merged []Finding) {
	ids := map[string]bool{}
	for _, n := range nodes {
		id, _, _ := strings.Cut(n.ID, " of cell ")
		ids[id] = true
	}
	isNode := func(word string) bool { return ids[word] }
	type problem struct {
		check, fix string
		status     Status
		cell       int
	}
	rows, messages := map[problem]int{}, map[problem][]string{}
	for _, f := range findings {
		if f.Status == OK || f.Topic != "" || !slices.ContainsFunc(strings.Fields(f.Message), isNode) {
			merged = append(merged, f)
			continue
		}
		p := problem{check: f.Check, fix: f.Fix, status: f.Status}
		if f.Cell != nil {
			p.cell = *f.Cell
		}
		if messages[p] == nil {
			rows[p], merged = len(merged), append(merged, f)
		}
		messages[p] = append(messages[p], f.Message)
	}
	for p, row := range rows {
		merged[row].Message = joinMessages(messages[p], isNode)
	}
	return merged
}

// joinMessages writes messages that differ only in their node as one sentence, and lists any others.
func joinMessages(messages []string, isNode func(string) bool) string {
	words := strings.Split(messages[0], " ")
	for i := range words {
		before, after := strings.Join(words[:i], " "), strings.Join(words[i+1:], " ")
		var nodes []string
		for _, m := range messages {
			if id := strings.TrimSpace(strings.TrimSuffix(strings.TrimPrefix(m, before), after)); isNode(id) {
				nodes = append(nodes, id)
			}
		}
		if len(nodes) == len(messages) && len(nodes) > 1 {
			return strings.TrimSpace(strings.TrimSpace(strings.TrimSuffix(before, "node")) + " each of " + enumerate(nodes) + " " + after)
		}
	}
	return strings.Join(messages, "; ")
}

// enumerate writes "a, b and c".
func enumerate(names []string) string {
	if last := len(names) - 1; last > 0 {
		return strings.Join(names[:last], ", ") + " and " + names[last]
	}
	return strings.Join(names, "")
}
