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
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"go.yaml.in/yaml/v3"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/internal/app/client"
	"tercet.dev/tercet/internal/app/vercel"
	"tercet.dev/tercet/internal/problems"
	"tercet.dev/tercet/internal/settings"
	"tercet.dev/tercet/internal/userfile"
	"tercet.dev/tercet/server/wire"
)

// manifest is what `tercet apply` reads.
type manifest struct {
	// Source names the manifest: --prune deletes subscriptions and schedules of this source that the manifest does not have.
	Source        string                 `yaml:"source"`
	Subscriptions []manifestSubscription `yaml:"subscriptions"`
	Vercel        []manifestVercel       `yaml:"vercel"`
	Schedules     []manifestSchedule     `yaml:"schedules"`
}

// desired is the state that a manifest asks for.
type desired struct {
	source        string
	subscriptions []wire.Subscription
	schedules     []manifestSchedule
}

// manifestSubscription is wire.Subscription as it stands in YAML. Secrets stand in files beside it, or in variables.
type manifestSubscription struct {
	Topic             string           `yaml:"topic"`
	ConsumerGroup     string           `yaml:"consumerGroup"`
	URL               string           `yaml:"url"`
	DeploymentID      string           `yaml:"deploymentId"`
	Type              string           `yaml:"type"`
	RetryAfterSeconds *int64           `yaml:"retryAfterSeconds"`
	InlineBytesMax    *int64           `yaml:"inlineBytesMax"`
	BatchSize         *int64           `yaml:"batchSize"`
	LeaseSeconds      *int64           `yaml:"leaseSeconds"`
	TimeoutSeconds    *int64           `yaml:"timeoutSeconds"`
	Paused            bool             `yaml:"paused"`
	Settings          manifestSettings `yaml:",inline"`
	Secret            secret           `yaml:"secret"`
	BearerToken       secret           `yaml:"bearerToken"`
	ClientCertificate secret           `yaml:"clientCertificate"`
	ClientKey         secret           `yaml:"clientKey"`
	CACertificate     secret           `yaml:"caCertificate"`
}

// parking says what becomes of messages after maxDeliveries.
type parking struct {
	Park                   bool   `yaml:"park"`
	ParkedRetentionSeconds *int64 `yaml:"parkedRetentionSeconds"`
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
		v, ok := getenv(s.Env)
		if !ok {
			return "", fmt.Errorf("the variable %s is not set", s.Env)
		}
		if v = userfile.Trim(v); v == "" {
			return "", fmt.Errorf("the variable %s is empty", s.Env)
		}
		return v, nil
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
	File         string `yaml:"file"`
	App          string `yaml:"app"`
	DeploymentID string `yaml:"deploymentId"`
	BearerToken  secret `yaml:"bearerToken"`
	Secret       secret `yaml:"secret"`
	// parking is that of the triggers with maxDeliveries: a vercel.json has no place for it.
	parking `yaml:",inline"`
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
	if err := userfile.DecodeYAML(file, root, &m); err != nil {
		return want, err
	}
	source := m.Source
	if source == "" {
		if prune {
			return want, fmt.Errorf("%s has no \"source: NAME\", which --prune needs to find the file's own subscriptions", file)
		}
		source = "apply"
		if !stdin {
			source = "apply:" + filepath.Base(file)
		}
	}
	var invalid problems.List
	var subs []wire.Subscription
	for i := range m.Subscriptions {
		s := &m.Subscriptions[i]
		w := wire.Subscription{
			Topic: s.Topic, ConsumerGroup: s.ConsumerGroup, URL: s.URL, DeploymentID: s.DeploymentID, Type: s.Type, RetryAfterSeconds: s.RetryAfterSeconds,
			InlineBytesMax: s.InlineBytesMax, BatchSize: s.BatchSize, LeaseSeconds: s.LeaseSeconds, TimeoutSeconds: s.TimeoutSeconds, Paused: s.Paused, Source: source,
		}
		if err := setSettings(&w, s.Settings); err != nil {
			invalid.Addf("%s: topic %q, group %q: %w", file, s.Topic, s.ConsumerGroup, err)
		}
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
		subs = append(subs, w)
	}
	for i := range m.Vercel {
		v := &m.Vercel[i]
		v.File = cmp.Or(v.File, "vercel.json")
		more, err := ReadVercel(relativeTo(dir, userfile.ExpandHome(v.File, getenv)), v.App, v.DeploymentID, source, warn)
		invalid.Add(err)
		token, err := v.BearerToken.read(dir, getenv, userfile.Secret)
		invalid.AddIf(err != nil, "%s:%d: bearerToken: %w", file, v.BearerToken.line, err)
		signing, err := v.Secret.read(dir, getenv, userfile.Secret)
		invalid.AddIf(err != nil, "%s:%d: secret: %w", file, v.Secret.line, err)
		for j := range more {
			more[j].BearerToken, more[j].Secret = token, signing
			if more[j].MaxDeliveries != nil {
				more[j].Park, more[j].ParkedRetentionSeconds = v.Park, v.ParkedRetentionSeconds
			}
		}
		if v.parking != (parking{}) && len(more) > 0 && !slices.ContainsFunc(more, func(s wire.Subscription) bool { return s.MaxDeliveries != nil }) {
			warn("WARNING: %s: park has no effect, because no trigger of %s has maxDeliveries", file, v.File)
		}
		subs = append(subs, more...)
	}
	seen := map[[3]string]bool{}
	for _, s := range subs {
		key := [3]string{s.Topic, s.ConsumerGroup, s.DeploymentID}
		invalid.AddIf(seen[key], "%s: topic %q, group %q, deployment %q: defined twice", file, s.Topic, s.ConsumerGroup, s.DeploymentID)
		seen[key] = true
	}
	invalid.Add(checkScheduleNames(file, m.Schedules))
	return desired{source, subs, m.Schedules}, invalid.Err()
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
	project := os.DirFS(filepath.Dir(file))
	consumers, err := vercel.Parse(data, project)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", file, err)
	}
	if len(consumers) == 0 {
		warn("WARNING: %s has no queue trigger in functions.*.experimentalTriggers", file)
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
}

// ApplySubscriptions makes the cluster's subscriptions fit: those given are created or changed, and with prune those of
// the same source that are not given are deleted. tell is called for each.
func ApplySubscriptions(ctx context.Context, cl *client.Client, source string, subs []wire.Subscription, prune, dryRun bool, tell func(Applied) error) error {
	have, err := cl.Subscriptions(ctx)
	if err != nil {
		return err
	}
	before := make(map[string]wire.Subscription, len(have))
	for _, s := range have {
		before[s.ID] = s
	}
	kept := map[string]bool{}
	if !dryRun {
		// All or none, as far as what is wrong shows before: a mistake in the last one should not leave half of them.
		for _, s := range subs {
			if _, err := cl.CreateSubscription(ctx, s, true); err != nil {
				return fmt.Errorf("topic %q, group %q: %w", s.Topic, s.ConsumerGroup, err)
			}
		}
	}
	for _, s := range subs {
		out, err := cl.CreateSubscription(ctx, s, dryRun)
		if err != nil {
			return fmt.Errorf("topic %q, group %q: %w", s.Topic, s.ConsumerGroup, err)
		}
		kept[out.ID] = true
		line := Applied{Change: out.Change, ID: out.ID, Topic: out.Topic, ConsumerGroup: out.ConsumerGroup, DeploymentID: out.DeploymentID, URL: out.URL, Secret: out.Secret}
		if old, ok := before[out.ID]; ok && out.Change == "changed" {
			line.Fields = differences(&old, &out)
		}
		if err := tell(line); err != nil {
			return err
		}
	}
	for _, s := range have {
		if !prune || s.Source != source || kept[s.ID] {
			continue
		}
		if !dryRun {
			if err := cl.DeleteSubscription(ctx, s.ID); err != nil && !isNotFound(err) {
				return err
			}
		}
		if err := tell(Applied{Change: "deleted", ID: s.ID, Topic: s.Topic, ConsumerGroup: s.ConsumerGroup, DeploymentID: s.DeploymentID, URL: s.URL}); err != nil {
			return err
		}
	}
	return nil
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
	for _, s := range settings.Subscriptions() {
		add(s.Name, settingText(s, a), settingText(s, b))
	}
	add("inlineBytesMax", bound(a.InlineBytesMax), bound(b.InlineBytesMax))
	add("batchSize", bound(a.BatchSize), bound(b.BatchSize))
	add("leaseSeconds", bound(a.LeaseSeconds), bound(b.LeaseSeconds))
	add("timeoutSeconds", bound(a.TimeoutSeconds), bound(b.TimeoutSeconds))
	add("paused", fmt.Sprint(a.Paused), fmt.Sprint(b.Paused))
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
	var prune, dryRun bool
	cmd := &cobra.Command{
		Use:     "apply",
		Short:   "Create and update subscriptions and schedules from a YAML file",
		GroupID: cli.GroupEveryday,
		Long: `Creates and updates subscriptions and schedules to match a YAML file, which can also refer to a
vercel.json. Applying the same file again changes nothing, and neither does a file with an invalid item.
--prune deletes the items that have the file's source and are no longer in it. docs/push.md and
docs/schedules.md describe the format.`,
		Example: cli.Examples(`
			tercet apply -f subscriptions.yaml
			tercet apply -f subscriptions.yaml --prune --dry-run
			generate | tercet apply -f -`),
		Args: cobra.NoArgs,
		RunE: a.WithClient(&c, func(ctx context.Context, cl *client.Client, _ []string) error {
			want, err := readManifest(file, prune, a.In, a.Getenv, a.Note)
			if err != nil {
				return cli.Usage(err)
			}
			schedules, err := planSchedules(ctx, cl, want.source, want.schedules, prune)
			if err != nil {
				return err
			}
			counts := map[string]int{}
			err = ApplySubscriptions(ctx, cl, want.source, want.subscriptions, prune, dryRun, func(s Applied) error {
				counts[s.Change]++
				return a.Printf(s, "%s", appliedText(s))
			})
			if err != nil {
				return err
			}
			for i := range schedules {
				s := &schedules[i]
				if !dryRun {
					if err := s.apply(ctx, cl); err != nil {
						return err
					}
				}
				counts[s.Change]++
				if err := a.Printf(s, "%s", s.text()); err != nil {
					return err
				}
			}
			verb := ""
			if dryRun {
				verb = "would be "
			}
			a.Note("%s%d created, %d changed, %d deleted, %d unchanged", verb, counts["created"], counts["changed"], counts["deleted"], counts["unchanged"])
			return nil
		}),
	}
	c.Register(cmd)
	cmd.Flags().StringVarP(&file, "file", "f", "", "YAML `file`, - for stdin (required)")
	cmd.Flags().BoolVar(&prune, "prune", false, "delete subscriptions and schedules with the same source that are not in the file")
	cmd.Flags().BoolVar(&dryRun, "dry-run", false, "print the changes without making them")
	_ = cmd.MarkFlagRequired("file") // there is such a flag
	return cmd
}

// signs stand before the lines of apply.
var signs = map[string]string{"created": "+", "changed": "~", "deleted": "-", "unchanged": "="}

func appliedText(s Applied) string {
	name := s.Topic + " " + s.ConsumerGroup
	if s.DeploymentID != "" {
		name += " " + s.DeploymentID
	}
	lines := append([]string{fmt.Sprintf("%s %s %s %s", signs[s.Change], s.ID, name, s.URL)}, s.Fields...)
	if s.Secret != "" {
		lines = append(lines, "secret "+s.Secret+" (shown only now)")
	}
	return strings.Join(lines, "\n    ") + "\n"
}
