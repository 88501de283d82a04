package clientcmd

import (
	"cmp"
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"go.yaml.in/yaml/v4"

	"tercet.dev/tercet/internal/input/userfile"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/wire"
)

// A LocalManifest is what `tercet dev` applies of a manifest: its topics, groups and schedules, and the settings of its
// triggers.
type LocalManifest struct {
	// HasGroups and HasSubscriptions report whether the file declares any.
	HasGroups, HasSubscriptions bool

	want desired
	// vercel is the entry of the file of triggers, if there is one.
	vercel     *manifestVercel
	vercelItem manifestItem
}

// ReadLocalManifest reads and checks those parts. It skips what belongs to production: the subscriptions, and the URLs, secrets and
// deployment IDs. triggers is the file of triggers of --app, or empty, and deployment is that application's ID.
func ReadLocalManifest(file, triggers, deployment string, getenv func(string) (string, bool), warn warnFunc) (*LocalManifest, error) {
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
	removeKeys(root, "source", "strict", "handOver")
	subscriptions, entries := valueOf(root, "subscriptions"), valueOf(root, "vercel")
	local.HasSubscriptions = len(subscriptions.Content)+len(entries.Content) > 0
	removeKeys(root, "subscriptions")
	if triggers == "" {
		removeKeys(root, "vercel")
	} else {
		for _, s := range subscriptions.Content {
			warn("note: %s:%d: this subscription is not applied, because its URL is production's; only the triggers of %s are pushed", file, s.Line, triggers)
		}
		for _, entry := range entries.Content {
			removeKeys(entry, "app", "deploymentId", "bearerToken", "headers", "secret")
		}
		for _, schedule := range valueOf(root, "schedules").Content {
			removeKeys(schedule, "deploymentId")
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
	for i := 0; i < len(m.Schedules) && triggers != ""; i++ {
		m.Schedules[i].DeploymentID = deployment
	}
	for i := range m.Vercel {
		v := &m.Vercel[i]
		v.File = cmp.Or(v.File, "vercel.json")
		item := newManifestItem(file, &nodes.Vercel[i], v.File)
		if local.vercel == nil && sameFile(relativeTo(filepath.Dir(file), userfile.ExpandHome(v.File, getenv)), triggers) {
			local.vercel, local.vercelItem = v, item
		} else {
			warn("note: %s:%d: this entry is not applied: only the first one for %s is", file, item.line, triggers)
		}
	}
	settings, settingsErr := readSettings(file, prefix, &m, &nodes)
	schedules, schedulesErr := readSchedules(file, m.Source, &m, &nodes, warn)
	local.HasGroups, local.want = len(m.Groups) > 0, desired{source: m.Source, settings: settings, schedules: schedules}
	return &local, errors.Join(settingsErr, schedulesErr)
}

// valueOf returns the value of a mapping's key, or an empty node.
func valueOf(mapping *yaml.Node, key string) *yaml.Node {
	for i := 0; i+1 < len(mapping.Content) && mapping.Kind == yaml.MappingNode; i += 2 {
		if value := mapping.Content[i+1]; mapping.Content[i].Value == key {
			return cmp.Or(value.Alias, value)
		}
	}
	return new(yaml.Node)
}

// removeKeys removes keys from a mapping.
func removeKeys(node *yaml.Node, keys ...string) {
	node = cmp.Or(node.Alias, node)
	for i := len(node.Content) - 2; i >= 0 && node.Kind == yaml.MappingNode; i -= 2 {
		if slices.Contains(keys, node.Content[i].Value) {
			node.Content = slices.Delete(node.Content, i, i+2)
		}
	}
}

func sameFile(a, b string) bool {
	first, errA := os.Stat(a)
	second, errB := os.Stat(b)
	return errA == nil && errB == nil && os.SameFile(first, second)
}

// CompleteTriggers gives the subscriptions of the file of triggers the settings of its entry.
func (m *LocalManifest) CompleteTriggers(subs []wire.Subscription, warn warnFunc) error {
	if m.vercel == nil {
		return nil
	}
	return m.vercel.complete(subs, m.vercelItem, warn)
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
