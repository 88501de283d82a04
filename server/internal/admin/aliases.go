package admin

import (
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/internal/request"
	"tercet.dev/tercet/server/wire"
)

// Names is the part of server.DeclaredGroups that knows the groups which renamed consumers have kept.
type Names interface {
	Resolve(topic, name string) (group string, guarded bool)
	Aliases(topic, group string) []string
}

// groupOf returns the group that a consumer's name stands for.
func (o Options) groupOf(topic, name string) string {
	if o.Names != nil {
		name, _ = o.Names.Resolve(topic, name)
	}
	return name
}

// withAliases adds the other names of each group to the timeline that a handler returns.
func (o Options) withAliases(handle func(*request.Context) (any, *errs.Error)) func(*request.Context) (any, *errs.Error) {
	return func(x *request.Context) (any, *errs.Error) {
		document, e := handle(x)
		if t, ok := document.(wire.Timeline); ok && o.Names != nil {
			for i := range t.Groups {
				t.Groups[i].Aliases = o.Names.Aliases(t.Topic, t.Groups[i].Group)
			}
		}
		return document, e
	}
}
