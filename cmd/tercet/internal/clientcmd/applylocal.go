package clientcmd

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"tercet.dev/tercet/internal/input/userfile"
	"tercet.dev/tercet/server/api"
)

// A LocalManifest is what `tercet dev` applies of a manifest: its topics, groups and schedules.
type LocalManifest struct {
	// HasGroups and HasSubscriptions report whether the file declares any.
	HasGroups, HasSubscriptions bool

	want desired
}

// ReadLocalManifest reads and checks those parts. It skips the subscriptions, whose URLs, secrets and variables are production's.
func ReadLocalManifest(file string, getenv func(string) (string, bool), warn warnFunc) (*LocalManifest, error) {
	text, err := userfile.Read(file)
	if err != nil {
		return nil, err
	}
	root, err := userfile.ParseYAML(file, text)
	if err != nil {
		return nil, err
	}
	root = cmp.Or(root, &yaml.Node{Kind: yaml.MappingNode})
	var local LocalManifest
	for i := len(root.Content) - 2; i >= 0 && root.Kind == yaml.MappingNode; i -= 2 {
		switch root.Content[i].Value {
		case "subscriptions", "vercel":
			local.HasSubscriptions = local.HasSubscriptions || len(root.Content[i+1].Content) > 0
			fallthrough
		case "source", "strict", "handOver":
			root.Content = slices.Delete(root.Content, i, i+2)
		}
	}
	m := manifest{Source: DevSource}
	if err := userfile.DecodeYAMLWithEnv(file, root, &m, getenv); err != nil {
		return nil, err
	}
	prefix, err := m.moveToPreview(file, getenv)
	if err != nil {
		return nil, err
	}
	var nodes manifestNodes
	if err := root.Decode(&nodes); err != nil {
		return nil, err
	}
	settings, settingsErr := readSettings(file, prefix, &m, &nodes)
	schedules, schedulesErr := readSchedules(file, m.Source, &m, &nodes, warn)
	local.HasGroups, local.want = len(m.Groups) > 0, desired{source: m.Source, settings: settings, schedules: schedules}
	return &local, errors.Join(settingsErr, schedulesErr)
}

// Apply makes the changes, deletes the schedules that an earlier version of the file had, and notes each change.
func (m *LocalManifest) Apply(ctx context.Context, cl *api.Client, note warnFunc) error {
	p := planner{desired: m.want, cl: cl, prune: true, takeOver: true, warn: note}
	schedules, err := p.plan(ctx)
	if err != nil {
		return err
	}
	p.prune = false // the source's subscriptions are those of --app
	return p.execute(ctx, schedules, false, func(s step) error {
		if s.kind() != "unchanged" {
			note("%s", strings.TrimSpace(s.text()))
		}
		return nil
	})
}
