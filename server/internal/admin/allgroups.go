package admin

import (
	"net/url"
	"strings"

	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/auth"
	"tercet.dev/tercet/server/internal/request"
	"tercet.dev/tercet/server/wire"
)

// listAllGroups handles GET /v1/groups?after=&limit=. A cursor is TOPIC/GROUP, with both percent-encoded.
func listAllGroups(x *request.Context) (any, *errs.Error) {
	params, limit, e := readPage(x)
	if e != nil {
		return nil, e
	}
	topic, group, _ := strings.Cut(params.Get("after"), "/")
	topic, topicErr := url.PathUnescape(topic)
	group, groupErr := url.PathUnescape(group)
	if topicErr != nil || groupErr != nil {
		return nil, errs.New(errs.BadRequest, "after must be the value of next in the previous page")
	}
	out := wire.Groups{Groups: []wire.Group{}}
	for q := (query.AllGroups{Topic: topic, After: group, Max: limit}); ; q.Max = PageMax {
		answer, e := x.QueryInSlot(q)
		if e != nil {
			return nil, e
		}
		for i := range answer.Groups {
			g := &answer.Groups[i]
			q.Topic, q.After = g.Topic, g.Name
			if !x.Principal.Allows(auth.Observe, g.Topic) {
				continue
			}
			out.Groups = append(out.Groups, groupOf(g))
			if len(out.Groups) == limit && (answer.More || i+1 < len(answer.Groups)) {
				out.Next = url.PathEscape(g.Topic) + "/" + url.PathEscape(g.Name)
				return out, nil
			}
		}
		if !answer.More {
			return out, nil
		}
	}
}
