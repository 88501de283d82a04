package admin

import (
	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/internal/request"
	"tercet.dev/tercet/server/wire"
)

func topicSettingsOf(s *proto.TopicSettings) (w wire.TopicSettings) {
	settings.Topics.Copy(&w, s)
	return w
}

func groupSettingsOf(s *proto.GroupSettings) (w wire.GroupSettings) {
	settings.Groups.Copy(&w, s)
	if w.ExcludeDeployments == nil {
		w.ExcludeDeployments = []string{} // never null in JSON
	}
	return w
}

// patchSettings applies a JSON object to current, and returns the settings that it changed. W is the settings' JSON form.
func patchSettings[W any](x *request.Context, table settings.Table, current any, body []byte) (settings.Table, *errs.Error) {
	var before, after W
	table.Copy(&before, current)
	table.Copy(&after, current)
	if e := request.Decode(body, &settings.Document{Table: table, Struct: &after, Strict: true}); e != nil {
		return nil, e
	}
	changed := table.Changed(&before, &after)
	for _, setting := range changed {
		if err := setting.Check(setting.Get(&after)); err != nil {
			return nil, errs.New(errs.InvalidBody, "%v", err)
		}
		if setting.Level > 0 {
			if e := x.NeedLevel(setting.Level, setting.Name); e != nil {
				return nil, e
			}
		}
	}
	changed.Copy(current, &after)
	return changed, nil
}

// patchTopic fills c with the settings in the JSON body that differ from t.
func patchTopic(x *request.Context, c *proto.TopicSet, t proto.TopicSettings, body []byte) *errs.Error {
	type fields wire.TopicSettings
	old := t
	changed, e := patchSettings[fields](x, settings.Topics, &t, body)
	if len(changed) == 0 { // a command that selects no setting would overwrite all of them
		return e
	}
	if err := settings.CheckTopic(&old, &t); err != nil {
		return errs.New(errs.InvalidBody, "%v", err)
	}
	c.Settings = &t
	c.Only, c.Also = changed.Selection()
	return nil
}

// patchGroup fills c with the settings in the JSON body that differ from g.
func patchGroup(x *request.Context, c *proto.GroupSet, g proto.GroupSettings, body []byte) *errs.Error {
	type fields wire.GroupSettings
	old := g
	changed, e := patchSettings[fields](x, settings.Groups, &g, body)
	c.Only, c.Also = changed.Selection()
	if len(changed) == 0 { // a command that selects no setting would overwrite all of them
		return e
	}
	if err := settings.CheckGroup(&old, &g); err != nil {
		return errs.New(errs.InvalidBody, "%v", err)
	}
	if settings.CheckDeadLetterTopic(feature.Oldest, &g) != nil {
		if e := x.NeedLevel(feature.Level10, "deadLetterTopic without park: true"); e != nil {
			return e
		}
	}
	if target := settings.DeadLetterTopic(&g); target != "" && target != settings.DeadLetterTopic(&old) {
		if e := checkDeadLetterTopic(x, target); e != nil {
			return e
		}
	}
	c.Settings = &g
	return nil
}
