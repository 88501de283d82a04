package queue

import (
	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/groups/keyed"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/inventory"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/errs"
)

// SetTopic applies a TopicSet command, which creates a topic or changes its settings.
func SetTopic(sh *shard.Shard, c *proto.TopicSet, res *proto.Result) {
	if res.Code = sh.CheckManage(c.Topic); res.Code != errs.OK {
		return
	}
	t := sh.Topics.ByName[c.Topic]
	s := c.Settings
	if s != nil && (c.Only != 0 || c.Also != "") {
		s = new(proto.TopicSettings)
		if t != nil {
			*s = t.Settings
		}
		settings.Topics.Selected(c.Only, c.Also).Copy(s, c.Settings)
	}
	if s != nil && (!settings.Topics.Accepts(sh.Store.Level, c.Settings, c.Settings.Extra, c.Also) || !settings.ValidRetention(s)) {
		res.Code = errs.BadRequest
		return
	}
	// The server checks this for HTTP, where it can read the settings first. Cells copy any settings, with Create.
	if s != nil && t != nil && !c.Create && sh.Store.Level >= feature.Level11 && settings.NeedsMaximum(&t.Settings, s) {
		res.Code = errs.Conflict
		return
	}
	if t == nil {
		if !c.Create {
			res.Code = errs.TopicNotFound
			return
		}
		if t, res.Code = sh.EnsureTopic([]byte(c.Topic)); res.Code != errs.OK {
			return
		}
	}
	sh.Topics.Configure(t, s)
	if s != nil {
		for _, g := range group.Of(t).Waiting {
			g.Polls.Recheck()
		}
	}
}

// DeleteTopic applies a TopicDelete command, which removes a topic with its messages and groups.
func DeleteTopic(sh *shard.Shard, c *proto.TopicDelete, res *proto.Result) {
	if res.Code = sh.CheckManage(c.Topic); res.Code != errs.OK {
		return
	}
	if t := sh.Topics.ByName[c.Topic]; t != nil {
		sh.DropTopic(t)
	} else {
		res.Code = errs.TopicNotFound
	}
}

// Purge applies a Purge command, which removes a topic's messages and keeps its groups and settings.
func Purge(sh *shard.Shard, c *proto.Purge, res *proto.Result) {
	if res.Code = sh.CheckManage(c.Topic); res.Code != errs.OK {
		return
	}
	if t := sh.Topics.ByName[c.Topic]; t != nil {
		sh.Purge(t)
	} else {
		res.Code = errs.TopicNotFound
	}
}

// DeleteGroup applies a GroupDelete command.
func DeleteGroup(sh *shard.Shard, c *proto.GroupDelete, res *proto.Result) {
	if res.Code = sh.CheckManage(c.Topic); res.Code != errs.OK {
		return
	}
	g, code := sh.Groups.Find(c.Topic, c.Group)
	res.Code = code
	if code == errs.OK {
		sh.Groups.Drop(g)
	}
}

// SetGroup applies a GroupSet command, which creates a group, moves its cursor or changes its settings. A seek keeps the dead letters.
func SetGroup(sh *shard.Shard, c *proto.GroupSet, res *proto.Result) error {
	if sh.Store.Level >= feature.Level7 && *c == (proto.GroupSet{Topic: c.Topic, Group: inventory.UnroutedGroup, Create: true}) {
		res.Code = sh.Groups.Unrouted.Create(c.Topic) // each cell has its own, so a seal does not matter
		return nil
	}
	if res.Code = sh.CheckManage(c.Topic); res.Code != errs.OK {
		return nil
	}
	// Below feature level 3, also reject a mask that selects OnlyOrdered or a later setting, because older releases cannot decode those
	// bits.
	if c.Settings != nil && (!settings.ValidGroup(sh.Store.Level, c.Settings, c.Also) || sh.Store.Level < proto.KeyLevel && c.Only >= proto.OnlyOrdered) {
		res.Code = errs.BadRequest
		return nil
	}
	g, created, code := sh.GroupToSet(c.Topic, c.Group, c.Create)
	res.Code = code
	if code != errs.OK {
		return nil
	}
	g.Enter(c.Kind())
	if created || c.Seek {
		g.Cleanup.Finish()
		if err := g.Seek(&c.Start, created); err != nil {
			return err
		}
	}
	if s := c.Settings; s != nil {
		if c.Only != 0 || c.Also != "" {
			s = new(g.OwnSettings())
			settings.Groups.Selected(c.Only, c.Also).Copy(s, c.Settings)
		}
		s = proto.ResolveSettings(s, sh.Store.Stamp.Cluster)
		s.Park = s.Park.AtLevel(sh.Store.Level)
		if settings.CheckDeadLetterTopic(sh.Store.Level, s) != nil {
			res.Code = errs.Conflict
			return nil
		}
		var override *proto.GroupSettings
		if l := g.Override.Layers; l != nil {
			override = &l.Override
		}
		var err error
		res.Code, err = g.Configure(s, override, c.Seek)
		if res.Code != errs.OK || err != nil {
			return err
		}
	}
	reconsider(sh.Groups, g)
	return nil
}

// reconsider rechecks a group's long polls after its position or settings have changed, which may have made messages deliverable.
func reconsider(gs *group.Set, g *group.Group) {
	g.Reconfigured()
	if g.Keyed() {
		keyed.LookAhead(gs, g, false)
	}
}

// OverrideGroup applies a GroupOverride command, which sets or removes the settings that push subscriptions ask for. A lower revision than
// the group's is ignored.
func OverrideGroup(sh *shard.Shard, c *proto.GroupOverride, res *proto.Result) error {
	if sh.Store.Level < feature.Level4 || c.Settings != nil && !settings.ValidOverride(sh.Store.Level, c.Settings) {
		res.Code = errs.BadRequest
		return nil
	}
	g, created, code := sh.GroupToSet(c.Topic, c.Group, c.Settings != nil && !settings.OnlyRoster(c.Settings))
	res.Code = code
	if code != errs.OK || c.Revision < g.Override.Revision {
		return nil
	}
	var err error
	res.Code, err = g.ApplyOverride(c, created)
	reconsider(sh.Groups, g)
	return err
}
