package desired

import (
	"slices"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// tombstonesMax bounds Topic.Tombstones. A holder applies each deletion before it confirms the fence
// of the next, so only a restored cell can need more than the last. It keeps a group beyond the bound.
const tombstonesMax = 64

// Destructive reports whether a command would lose messages if a cell applied it late.
func (t *Topic) Destructive(command proto.Command) bool {
	switch c := command.(type) {
	case *proto.TopicSet:
		return false
	case *proto.GroupSet:
		return c.Seek || t.Group(c.Group) == nil && (c.Start.Kind == proto.StartTime || c.Start.Kind == proto.StartID)
	default:
		return true
	}
}

// Apply changes the state as a management command would change an engine. ends has the known ends of the
// holders' logs. After a code other than OK, t is unchanged.
func (t *Topic) Apply(version uint64, command proto.Command, ends Positions) (code errs.Code) {
	switch c := command.(type) {
	case *proto.TopicSet:
		code = t.setTopic(version, c)
	case *proto.GroupSet:
		code = t.setGroup(version, c, ends)
	default:
		code = t.destroy(version, command)
	}
	if code == errs.OK {
		t.Version = version
	}
	return code
}

func (t *Topic) destroy(version uint64, command proto.Command) errs.Code {
	if !t.Exists() {
		return errs.TopicNotFound
	}
	switch c := command.(type) {
	case *proto.TopicDelete:
		*t = Topic{Mode: t.Mode, Deleted: version, Released: t.Released, Joined: t.Joined}
	case *proto.Purge:
		t.Purged = version
	case *proto.GroupDelete:
		i, found := t.find(c.Group)
		if !found {
			return errs.GroupNotFound
		}
		t.Groups = slices.Delete(t.Groups, i, i+1)
		t.Tombstones = append(t.Tombstones[max(len(t.Tombstones)+1-tombstonesMax, 0):], Tombstone{[]byte(c.Group), version})
	default:
		return errs.BadRequest
	}
	return errs.OK
}

func (t *Topic) setTopic(version uint64, c *proto.TopicSet) errs.Code {
	s := t.TopicSettings()
	if c.Settings != nil {
		if c.Only == 0 && c.Also == "" {
			s = *c.Settings
		} else {
			settings.Topics.Selected(c.Only, c.Also).Copy(&s, c.Settings)
		}
		// The caller checks the cells' level.
		if !settings.Topics.Accepts(feature.Max, c.Settings, c.Settings.Extra, c.Also) || !settings.ValidRetention(&s) {
			return errs.BadRequest
		}
		if t.Exists() && !c.Create && settings.NeedsMaximum(new(t.TopicSettings()), &s) {
			return errs.Conflict
		}
	}
	if !t.Exists() && !c.Create {
		return errs.TopicNotFound
	}
	t.Changed, t.Settings = version, settings.AppendTopic(nil, &s)
	return errs.OK
}

// Patched returns a group's own settings after a command.
func Patched(s proto.GroupSettings, c *proto.GroupSet) proto.GroupSettings {
	if c.Settings != nil && c.Only == 0 && c.Also == "" {
		return *c.Settings
	} else if c.Settings != nil {
		settings.Groups.Selected(c.Only, c.Also).Copy(&s, c.Settings)
	}
	return s
}

func (t *Topic) setGroup(version uint64, c *proto.GroupSet, ends Positions) errs.Code {
	_, existed := t.find(c.Group)
	switch {
	case c.Settings != nil && !settings.ValidGroup(feature.Max, c.Settings, c.Also): // the caller checks the cells' level
		return errs.BadRequest
	case existed && settings.CheckDeadLetterTopic(feature.Max, new(Patched(t.Group(c.Group).GroupSettings(), c))) != nil:
		return errs.BadRequest
	case existed:
	case !c.Create && !t.Exists():
		return errs.TopicNotFound
	case !c.Create:
		return errs.GroupNotFound
	case c.Group == "" || len(c.Group) > limits.KeyBytesMax:
		return errs.InvalidName
	case len(t.Groups) >= limits.GroupsPerTopicMax:
		return errs.TooManyGroups
	}
	t.Import(version, proto.TopicSettings{}, []proto.GroupInfo{{Name: c.Group}})
	g := *t.Group(c.Group)
	if c.Seek {
		g.Sought = version
	}
	if c.Seek || !existed {
		g.Start, g.After = c.Start, nil
		if c.Start.Kind == proto.StartEnd {
			g.Start, g.After = proto.Start{}, ends
		}
	}
	old := g.GroupSettings()
	s := Patched(old, c)
	if old.MaxConcurrency == 0 && s.MaxConcurrency > 0 {
		g.Limited = version
	}
	g.Changed, g.Settings = version, settings.AppendGroup(nil, &s)
	t.Put(g)
	return errs.OK
}

// Import adds a topic and groups that a cell has, unless they are known. They are those from before the
// route, or were created by a publish or a subscription.
func (t *Topic) Import(version uint64, s proto.TopicSettings, groups []proto.GroupInfo) {
	if !t.Exists() {
		t.Version, t.Changed, t.Settings = version, version, settings.AppendTopic(nil, &s)
	}
	for i := range groups {
		if t.Group(groups[i].Name) == nil {
			own := groups[i].OwnSettings()
			own.NotBefore = 0 // a cluster time means nothing in another cell
			t.Put(Group{Name: []byte(groups[i].Name), Changed: version, Settings: settings.AppendGroup(nil, &own)})
			t.Version = version
		}
	}
}
