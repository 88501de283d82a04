package clientcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/url"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"
	"go.yaml.in/yaml/v4"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/project/vercel"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/input/problems"
	"tercet.dev/tercet/internal/input/routefile"
	"tercet.dev/tercet/internal/input/userfile"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/wire"
)

// manifest is what `tercet apply` reads.
type manifest struct {
	// Source names the manifest: --prune deletes subscriptions and schedules of this source that the manifest does not have.
	Source        string                 `yaml:"source"`
	HandOver      bool                   `yaml:"handOver"`
	Strict        *bool                  `yaml:"strict"`
	Topics        []manifestTopic        `yaml:"topics"`
	Groups        []manifestGroup        `yaml:"groups"`
	Subscriptions []manifestSubscription `yaml:"subscriptions"`
	Vercel        []manifestVercel       `yaml:"vercel"`
	Schedules     []manifestSchedule     `yaml:"schedules"`
}

// manifestNodes holds the YAML of a manifest's entries.
type manifestNodes struct {
	Topics, Groups, Subscriptions, Vercel, Schedules []yaml.Node
	HandOver                                         yaml.Node `yaml:"handOver"`
}

// desired is the state that a manifest asks for.
type desired struct {
	// defaultSource is the source that the file has if it names none.
	source, defaultSource string
	settings              []settingsChange
	subscriptions         []wire.Subscription
	// subscriptionItems has the entry that each subscription comes from.
	subscriptionItems []manifestItem
	schedules         []scheduleChange
	// application has no source unless the file names one and the cluster can record it.
	application wire.Application
	// strict refuses a change that would repeat or strand messages.
	strict bool
	// skipsTrigger is set if a vercel.json has a trigger that is not read, whose subscription must not be pruned.
	skipsTrigger bool
	// apps is wire.PlanRequest.Apps.
	apps map[string]string
}

// manifestSubscription is wire.Subscription as it stands in YAML. Secrets stand in files beside it, or in variables.
type manifestSubscription struct {
	Topic                string                  `yaml:"topic"`
	ConsumerGroup        string                  `yaml:"consumerGroup"`
	URL                  string                  `yaml:"url"`
	DeploymentID         string                  `yaml:"deploymentId"`
	Type                 string                  `yaml:"type"`
	RetryAfterSeconds    *int64                  `yaml:"retryAfterSeconds"`
	RetryAfterMaxSeconds *int64                  `yaml:"retryAfterMaxSeconds"`
	Start                string                  `yaml:"start"`
	InlineBytesMax       *int64                  `yaml:"inlineBytesMax"`
	BatchSize            *int64                  `yaml:"batchSize"`
	LeaseSeconds         *int64                  `yaml:"leaseSeconds"`
	TimeoutSeconds       *int64                  `yaml:"timeoutSeconds"`
	Paused               bool                    `yaml:"paused"`
	Settings             subscriptionSettingKeys `yaml:",inline"`
	Secret               secret                  `yaml:"secret"`
	BearerToken          secret                  `yaml:"bearerToken"`
	Headers              manifestHeaders         `yaml:"headers"`
	ClientCertificate    secret                  `yaml:"clientCertificate"`
	ClientKey            secret                  `yaml:"clientKey"`
	CACertificate        secret                  `yaml:"caCertificate"`
}

// secret is a value, or where it stands: {file: PATH} or {env: NAME}.
type secret struct {
	Value string `yaml:"value"`
	File  string `yaml:"file"`
	Env   string `yaml:"env"`
	// line is where the manifest has it, or 0.
	line int
}

// UnmarshalYAML implements yaml.Unmarshaler.
func (s *secret) UnmarshalYAML(node *yaml.Node) error {
	s.line = node.Line
	if node.Kind == yaml.ScalarNode {
		return node.Decode(&s.Value)
	}
	type plain secret
	return node.Decode((*plain)(s))
}

// read returns the value. Files are found beside the manifest.
func (s *secret) read(dir string, getenv func(string) (string, bool), readFile func(string) (string, error)) (string, error) {
	switch {
	case s.File != "" && s.Env == "" && s.Value == "":
		return readFile(relativeTo(dir, userfile.ExpandHome(s.File, getenv)))
	case s.Env != "" && s.File == "" && s.Value == "":
		return userfile.Env(s.Env, getenv)
	case s.File != "" || s.Env != "" || s.line > 0 && s.Value == "":
		return "", errors.New("want a value, {file: PATH} or {env: NAME}")
	}
	return userfile.Trim(s.Value), nil
}

func relativeTo(dir, file string) string {
	if filepath.IsAbs(file) {
		return file
	}
	return filepath.Join(dir, file)
}

// manifestVercel is a vercel.json and where its application answers.
type manifestVercel struct {
	File                 string                  `yaml:"file"`
	App                  string                  `yaml:"app"`
	KeepGroups           map[string]string       `yaml:"keepGroups"`
	DeploymentID         string                  `yaml:"deploymentId"`
	RetryAfterMaxSeconds *int64                  `yaml:"retryAfterMaxSeconds"`
	LeaseSeconds         *int64                  `yaml:"leaseSeconds"`
	Start                string                  `yaml:"start"`
	BearerToken          secret                  `yaml:"bearerToken"`
	Headers              manifestHeaders         `yaml:"headers"`
	Secret               secret                  `yaml:"secret"`
	Settings             subscriptionSettingKeys `yaml:",inline"`
}

// complete gives the subscriptions of a vercel.json all of its entry but the credentials.
func (v *manifestVercel) complete(subs []wire.Subscription, item manifestItem, warn warnFunc) error {
	for i := range subs {
		subs[i].LeaseSeconds, subs[i].RetryAfterMaxSeconds, subs[i].Start = v.LeaseSeconds, v.RetryAfterMaxSeconds, v.Start
	}
	return errors.Join(keepGroups(subs, v.KeepGroups, item, warn), completeTriggers(subs, item, warn))
}

// completeTriggers gives the subscriptions of a vercel.json the settings of its entry that their
// triggers omit.
func completeTriggers(subs []wire.Subscription, item manifestItem, warn warnFunc) error {
	table := settings.Subscriptions()
	given, err := item.settings(table)
	var entry wire.Subscription
	if err = cmp.Or(err, setSettings(&entry, given)); err != nil {
		return err
	}
	for i := range subs {
		s := &subs[i]
		for _, setting := range table.Nonzero(&entry).Changed(&entry, s) {
			if setting.Get(s).IsZero() && (!setting.ExplicitZero || s.InitialDelaySeconds == nil) {
				setting.Set(s, setting.Get(&entry))
			} else {
				item.warn(warn, fmt.Sprintf("%s does not apply to group %s, whose trigger has its own; remove one of them",
					setting.Name, routefile.Label(s.ConsumerGroup)))
			}
		}
	}
	return nil
}

// readManifest reads and checks a manifest; all problems are reported at once, and warn is told what is left out. To prune,
// it has to name its source itself: files of one name in two projects would delete each other's subscriptions.
func readManifest(file string, prune bool, in io.Reader, getenv func(string) (string, bool), warn func(string, ...any)) (want desired, err error) {
	var text []byte
	dir, stdin := filepath.Dir(file), file == "-"
	if stdin {
		file = "stdin"
		text, err = userfile.ReadAll(file, in)
	} else {
		text, err = userfile.Read(file)
	}
	if err != nil {
		return want, err
	}
	root, err := userfile.ParseYAML(file, text)
	if err != nil {
		return want, err
	}
	if root == nil {
		return want, fmt.Errorf("%s is empty; for no subscriptions, write \"subscriptions: []\"", file)
	}
	var m manifest
	if err := userfile.DecodeYAMLWithEnv(file, root, &m, getenv); err != nil {
		return want, err
	}
	prefix, err := m.moveToPreview(file, getenv)
	if err != nil {
		return want, err
	}
	var nodes manifestNodes
	if err := root.Decode(&nodes); err != nil {
		return want, err
	}
	if m.Source == "" && prune {
		return want, fmt.Errorf("%s has no \"source: NAME\", which --prune needs to find the file's own subscriptions", file)
	}
	want.defaultSource = "apply"
	if !stdin {
		want.defaultSource = "apply:" + filepath.Base(file)
	}
	source := cmp.Or(m.Source, want.defaultSource)
	var invalid problems.List
	want.application = wire.Application{Source: m.Source, HandOver: m.HandOver}
	invalid.AddIf(m.HandOver && m.Source == "", "%s:%d: handOver needs \"source: NAME\", which names the application", file, nodes.HandOver.Line)
	want.settings, err = readSettings(file, prefix, &m, &nodes)
	invalid.Add(err)
	var subs []wire.Subscription
	for i := range m.Subscriptions {
		s := &m.Subscriptions[i]
		w := wire.Subscription{
			Topic: s.Topic, ConsumerGroup: s.ConsumerGroup, URL: s.URL, DeploymentID: s.DeploymentID, Type: s.Type, RetryAfterSeconds: s.RetryAfterSeconds,
			InlineBytesMax: s.InlineBytesMax, BatchSize: s.BatchSize, LeaseSeconds: s.LeaseSeconds, TimeoutSeconds: s.TimeoutSeconds, Paused: s.Paused, Source: source,
			RetryAfterMaxSeconds: s.RetryAfterMaxSeconds, Start: s.Start,
		}
		item := newManifestItem(file, &nodes.Subscriptions[i], groupLabel(s.Topic, s.ConsumerGroup))
		given, err := item.settings(settings.Subscriptions())
		invalid.Add(cmp.Or(err, setSettings(&w, given)))
		for _, v := range []struct {
			name     string
			from     *secret
			to       *string
			readFile func(string) (string, error)
		}{
			{"secret", &s.Secret, &w.Secret, userfile.Secret}, {"bearerToken", &s.BearerToken, &w.BearerToken, userfile.Secret},
			{"clientCertificate", &s.ClientCertificate, &w.ClientCertificate, readPEM}, {"clientKey", &s.ClientKey, &w.ClientKey, readPEM},
			{"caCertificate", &s.CACertificate, &w.CACertificate, readPEM},
		} {
			if *v.to, err = v.from.read(dir, getenv, v.readFile); err != nil {
				invalid.Addf("%s:%d: %s: %w", file, v.from.line, v.name, err)
			}
		}
		w.Headers, err = s.Headers.read(file, dir, getenv)
		invalid.Add(err)
		want.addRoutes(w.DeploymentID, "", w)
		subs, want.subscriptionItems = append(subs, w), append(want.subscriptionItems, item)
	}
	for i := range m.Vercel {
		v := &m.Vercel[i]
		v.File = cmp.Or(v.File, "vercel.json")
		path := relativeTo(dir, userfile.ExpandHome(v.File, getenv))
		more, err := ReadVercel(path, v.App, v.DeploymentID, source, warn)
		data, _ := userfile.Read(path) // ReadVercel has reported its error
		want.skipsTrigger = want.skipsTrigger || vercel.SkipsTrigger(data)
		item := newManifestItem(file, &nodes.Vercel[i], v.File)
		invalid.AddIf(err != nil, "%s:%d: %w", file, item.line, err)
		for j := range more {
			more[j].Topic = prefix + more[j].Topic
		}
		invalid.Add(v.complete(more, item, warn))
		want.addRoutes(v.DeploymentID, v.App, more...)
		token, err := v.BearerToken.read(dir, getenv, userfile.Secret)
		invalid.AddIf(err != nil, "%s:%d: bearerToken: %w", file, v.BearerToken.line, err)
		signing, err := v.Secret.read(dir, getenv, userfile.Secret)
		invalid.AddIf(err != nil, "%s:%d: secret: %w", file, v.Secret.line, err)
		headers, err := v.Headers.read(file, dir, getenv)
		invalid.Add(err)
		for j := range more {
			more[j].Headers, more[j].BearerToken, more[j].Secret = headers, token, signing
			item.label = groupLabel(more[j].Topic, more[j].ConsumerGroup)
			want.subscriptionItems = append(want.subscriptionItems, item)
		}
		subs = append(subs, more...)
	}
	if prefix != "" && len(want.application.Deployments) == 0 {
		want.addRoutes("", "") // without subscriptions, only the record tells `preview delete` whose preview this is
	}
	lines := map[[3]string]int{}
	for i, s := range subs {
		key, item := [3]string{s.Topic, s.ConsumerGroup, s.DeploymentID}, want.subscriptionItems[i]
		if lines[key] > 0 {
			invalid.Add(item.errorf("deployment %q: defined twice; merge it with the entry in line %d", s.DeploymentID, lines[key]))
		}
		lines[key] = item.line
	}
	want.source, want.subscriptions, want.strict = source, subs, m.Strict == nil || *m.Strict
	want.schedules, err = readSchedules(file, source, &m, &nodes, warn)
	invalid.Add(err)
	return want, invalid.Err()
}

// ReadVercel makes subscriptions of a vercel.json's queue triggers; warn is told of those it cannot make any of.
func ReadVercel(file, app, deployment, source string, warn func(string, ...any)) ([]wire.Subscription, error) {
	base, err := url.Parse(app)
	if err != nil || base.Host == "" || base.Scheme != "http" && base.Scheme != "https" || base.RawQuery != "" || base.Fragment != "" {
		return nil, fmt.Errorf("the application's address %q is not an http or https URL", app)
	}
	data, err := userfile.Read(file)
	if err != nil {
		return nil, err
	}
	for _, ignored := range vercel.Ignored(data) {
		warn("WARNING: %s: %s", file, ignored)
	}
	for _, timer := range vercel.Timers(data) {
		warn("WARNING: %s:%d: %s is ignored: Tercet runs none of Vercel's schedules. Publish to a topic with schedules: "+
			"[{name: NAME, topic: TOPIC, cron: '0 5 * * *'}] in a manifest; see docs/schedules.md", file, timer.Line, timer.Name)
	}
	project := os.DirFS(filepath.Dir(file))
	consumers, err := vercel.Parse(data, project)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", file, err)
	}
	for _, missing := range vercel.MissingFiles(data, project) {
		warn("WARNING: %s:%d: %s does not exist, so its pushes may fail. If the route has moved, put its new path here; "+
			"otherwise remove the trigger", file, missing.Line, missing.Name)
	}
	if len(consumers) == 0 {
		warn("WARNING: %s has no queue trigger in functions.*.triggers or experimentalTriggers", file)
	}
	var subs []wire.Subscription
	for _, c := range consumers {
		subs = append(subs, wire.Subscription{
			Topic: c.Topic, ConsumerGroup: c.Group, URL: base.JoinPath(c.Route).String(), DeploymentID: deployment, Type: c.Type,
			RetryAfterSeconds: c.RetryAfterSeconds, InitialDelaySeconds: c.InitialDelaySeconds, MaxConcurrency: c.MaxConcurrency,
			MaxDeliveries: c.MaxDeliveries, Source: source,
		})
	}
	return subs, nil
}

// Applied is what became of one subscription.
type Applied struct {
	Change        string `json:"change"`
	ID            string `json:"id"`
	Topic         string `json:"topic"`
	ConsumerGroup string `json:"consumerGroup"`
	DeploymentID  string `json:"deploymentId,omitempty"`
	URL           string `json:"url,omitempty"`
	// Fields are the settings that differ.
	Fields []string `json:"fields,omitempty"`
	Secret string   `json:"secret,omitempty"`
	// SecretReused is set if the application has had the secret before.
	SecretReused bool `json:"secretReused,omitempty"`
}

// ApplySubscriptions makes the cluster's subscriptions fit: those given are created or changed, and those of
// the same source that are not given are deleted. tell is called for each.
func ApplySubscriptions(ctx context.Context, cl *api.Client, source string, subs []wire.Subscription, tell func(Applied) error) error {
	// Check all first: a mistake in the last one should not leave half of them.
	for _, s := range subs {
		if _, err := cl.CreateSubscription(ctx, s, true); err != nil {
			return fmt.Errorf("%s: %w", groupLabel(s.Topic, s.ConsumerGroup), err)
		}
	}
	obsolete, err := storeSubscriptions(ctx, cl, source, subs, false, tell)
	for i := 0; i < len(obsolete) && err == nil; i++ {
		if err = cl.DeleteSubscription(ctx, obsolete[i].ID); err == nil || isNotFound(err) {
			err = tell(appliedOf(&obsolete[i], "deleted"))
		}
	}
	return err
}

func appliedOf(s *wire.Subscription, change string) Applied {
	return Applied{Change: change, ID: s.ID, Topic: s.Topic, ConsumerGroup: s.ConsumerGroup, DeploymentID: s.DeploymentID, URL: s.URL, Secret: s.Secret, SecretReused: s.SecretReused}
}

// differences names what differs between two subscriptions, with both values where they are shown at all.
func differences(a, b *wire.Subscription) []string {
	var out []string
	add := func(name, from, to string) {
		if from != to {
			out = append(out, fmt.Sprintf("%s: %s → %s", name, orDash(from), orDash(to)))
		}
	}
	add("url", a.URL, b.URL)
	add("type", a.Type, b.Type)
	add("retryAfterSeconds", bound(a.RetryAfterSeconds), bound(b.RetryAfterSeconds))
	add("retryAfterMaxSeconds", bound(a.RetryAfterMaxSeconds), bound(b.RetryAfterMaxSeconds))
	for _, s := range settings.Subscriptions() {
		add(s.Name, settingText(s, a), settingText(s, b))
	}
	add("inlineBytesMax", bound(a.InlineBytesMax), bound(b.InlineBytesMax))
	add("batchSize", bound(a.BatchSize), bound(b.BatchSize))
	add("leaseSeconds", bound(a.LeaseSeconds), bound(b.LeaseSeconds))
	add("timeoutSeconds", bound(a.TimeoutSeconds), bound(b.TimeoutSeconds))
	add("paused", fmt.Sprint(a.Paused), fmt.Sprint(b.Paused))
	add("retiring", fmt.Sprint(a.Retiring), fmt.Sprint(b.Retiring))
	add("headers", headerNames(a), headerNames(b))
	add("source", a.Source, b.Source)
	if a.ClientCertificate != b.ClientCertificate {
		out = append(out, "clientCertificate")
	}
	if a.CACertificate != b.CACertificate {
		out = append(out, "caCertificate")
	}
	if len(out) == 0 {
		out = append(out, "a secret")
	}
	return out
}

func (a *app) applyCommand() *cobra.Command {
	var c cli.Connection
	var file string
	var prune, dryRun, takeOver, force bool
	cmd := &cobra.Command{
		Use:     "apply",
		Short:   "Apply a YAML file of topics, groups, subscriptions and schedules",
		GroupID: cli.GroupEveryday,
		Long: `Says what will run again, what nobody will get, and which old deployment must keep running. It changes
nothing and exits 4 if it would itself repeat or strand messages, unless the file has "strict: false".

It then creates and updates topics, groups, subscriptions and schedules to match a YAML file, which can also refer
to a vercel.json. Applying the same file again changes nothing, and neither does a file with an invalid item.
--prune deletes the subscriptions and schedules that have the file's source and are no longer in it, and
never a topic or a group. It refuses to if the plan is incomplete, or a trigger is ignored.
A setting that the file had set, and no longer names, returns to its default.
A deployment keeps its subscriptions until it has been idle for 15 minutes.
With TERCET_PREVIEW set, the source, topics and schedules get the prefix of that preview.
docs/manifests.md describes the format.`,
		Example: cli.Examples(`
			tercet apply -f subscriptions.yaml
			tercet apply -f subscriptions.yaml --prune --dry-run
			generate | tercet apply -f -`),
		Args: cobra.NoArgs,
		RunE: a.WithClient(&c, func(ctx context.Context, cl *api.Client, _ []string) error {
			want, err := readManifest(file, prune, a.In, a.Getenv, a.Note)
			if err != nil {
				return cli.Usage(err)
			}
			if err := c.NoteCluster(a.App); err != nil {
				return err
			}
			if err := checkPreview(ctx, cl, &want); err != nil {
				return err
			}
			p := planner{desired: want, cl: cl, prune: prune, takeOver: takeOver, warn: a.Note}
			schedules, err := p.plan(ctx)
			if err != nil {
				return err
			}
			if err := p.announce(ctx, p.strict && !force); err != nil {
				return err
			}
			if (p.unplanned || p.skipsTrigger) && !force && p.removesAnything(schedules) {
				return cli.WithExit(cli.ExitPrecondition, errIncomplete)
			}
			counts := map[string]int{}
			err = p.execute(ctx, schedules, dryRun, func(s step) error {
				counts[s.kind()]++
				return a.Printf(s, "%s", s.text())
			})
			if err != nil {
				return err
			}
			verb, retiring := "", ""
			if n := counts["retiring"]; n > 0 {
				retiring = fmt.Sprintf(", %d retiring", n)
			}
			if dryRun {
				verb = "would be "
			}
			a.Note("%s%d created, %d changed, %d deleted, %d unchanged%s", verb, counts["created"], counts["changed"], counts["deleted"], counts["unchanged"], retiring)
			return nil
		}),
	}
	c.Register(cmd)
	cmd.Flags().StringVarP(&file, "file", "f", "", "YAML `file`, - for stdin (required)")
	cmd.Flags().BoolVar(&prune, "prune", false, "delete subscriptions and schedules with the same source that are not in the file")
	cmd.Flags().BoolVar(&dryRun, "dry-run", false, "print the changes without making them")
	cmd.Flags().BoolVar(&takeOver, "take-over", false, "replace subscriptions and schedules that belong to another source")
	cmd.Flags().BoolVar(&force, "force", false, "apply the manifest even if messages run again or reach nobody, or the plan is incomplete")
	_ = cmd.MarkFlagRequired("file") // there is such a flag
	return cmd
}

// signs stand before the lines of apply.
var signs = map[string]string{"created": "+", "changed": "~", "deleted": "-", "retiring": "-", "unchanged": "="}

func (s Applied) text() string {
	name := s.Topic + " " + routefile.Label(s.ConsumerGroup)
	if s.DeploymentID != "" {
		name += " " + s.DeploymentID
	}
	lines := append([]string{fmt.Sprintf("%s %s %s %s", signs[s.Change], s.ID, name, s.URL)}, s.Fields...)
	if s.Change == "retiring" {
		lines = append(lines, "retiring: deleted once its deployment has retired")
	}
	if s.SecretReused {
		lines = append(lines, "signed with the same secret as before")
	} else if s.Secret != "" {
		lines = append(lines, "secret "+s.Secret+" (shown only now)")
	}
	return strings.Join(lines, "\n    ") + "\n"
}
