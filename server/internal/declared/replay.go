package declared

import (
	"slices"
	"strings"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft/documents"
	"tercet.dev/tercet/server/wire/preview"
)

// searchQueriesMax bounds the search for a message that a group has acknowledged. Those are usually the topic's oldest.
const searchQueriesMax = 64

// findFinisher returns a group that has acknowledged a message which the receive would get in a new group, or "".
func findFinisher(read documents.Query, receive *proto.Receive, groups []proto.GroupInfo) (string, error) {
	for i := range groups {
		if groups[i].Acknowledged == 0 {
			continue
		}
		if found, err := hasAcknowledged(read, receive, groups[i].Name); found || err != nil {
			return groups[i].Name, err
		}
	}
	return "", nil
}

func replayRefused(receive *proto.Receive, finisher string) error {
	_, prefix := preview.Of(receive.Topic)
	return errs.New(errs.Precondition, "group %[2]s is not in the manifest, and would run the messages again that group %[3]s has finished. "+
		"If it was renamed, write {topic: %[1]s, name: %[2]s, keepGroup: %[3]s} under groups, in place of any entry for that group, and run tercet apply. "+
		"If it is new, give its handler a start, or add {topic: %[1]s, name: %[2]s, start: end} there; start: beginning runs them",
		strings.TrimPrefix(receive.Topic, prefix), receive.Group, finisher)
}

func listGroups(read documents.Query, topic string) (groups []proto.GroupInfo, _ error) {
	for q := (query.Groups{Topic: topic, Max: query.PageMax}); ; q.After = groups[len(groups)-1].Name {
		a, err := query.With(read, q)
		if errs.CodeOf(err) == errs.TopicNotFound {
			return nil, nil
		}
		groups = append(groups, a.Groups...)
		if err != nil || !a.More || len(a.Groups) == 0 {
			return groups, err
		}
	}
}

// hasAcknowledged reports whether a group has acknowledged a stored message of the receive's deployment.
func hasAcknowledged(read documents.Query, receive *proto.Receive, group string) (bool, error) {
	q := query.Browse{Topic: receive.Topic, Group: group, Max: 1, Filter: proto.MessageFilter{State: proto.StateAcknowledged}}
	if receive.Deployment != "" {
		q.Max = query.PageMax
	}
	received := func(d proto.Delivery) bool { return receive.Deployment == "" || d.Deployment == receive.Deployment }
	for range searchQueriesMax {
		a, err := query.With(read, q)
		if found := slices.ContainsFunc(a.Messages, received); found || err != nil || a.Next == 0 {
			return found, err
		}
		q.From = a.Next
	}
	return false, nil
}
