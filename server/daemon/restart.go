package daemon

import (
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"

	"tercet.dev/tercet/internal/input/userfile"
)

// watchFixedSettings returns a function that reports the changes in a configuration file that a reload cannot apply.
func watchFixedSettings(file string, log hclog.Logger, registry prometheus.Registerer) (report func()) {
	started, ok := readFixedSettings(file)
	if !ok {
		return func() {}
	}
	pending := prometheus.NewGaugeVec(prometheus.GaugeOpts{
		Name: "tercet_setting_needs_restart",
		Help: "1 for each setting of the configuration file that had changed at the last reload, and needs a restart.",
	}, []string{"setting"})
	registry.MustRegister(pending)
	return func() {
		current, ok := readFixedSettings(file)
		if !ok {
			return // the reload of the tokens has logged why
		}
		changed := maps.Clone(started)
		maps.Copy(changed, current)
		maps.DeleteFunc(changed, func(name string, _ any) bool { return reflect.DeepEqual(started[name], current[name]) })
		pending.Reset()
		for name := range changed {
			pending.WithLabelValues(strings.ToValidUTF8(name, "?")).Set(1)
		}
		if len(changed) > 0 {
			log.Warn("SIGHUP: changed settings need a restart", "settings", strings.Join(slices.Sorted(maps.Keys(changed)), ","))
		}
	}
}

// readFixedSettings returns the settings that take effect only at a start.
func readFixedSettings(file string) (settings map[string]any, ok bool) {
	if file == "" || isPipe(file) {
		return nil, false
	}
	text, err := userfile.Read(file)
	if err != nil {
		return nil, false
	}
	settings = map[string]any{}
	root, err := userfile.ParseYAML(file, text)
	if err != nil || root != nil && root.Decode(settings) != nil {
		return nil, false
	}
	if auth, ok := settings["auth"].(map[string]any); ok {
		settings["auth.oidc"] = auth["oidc"]
	}
	delete(settings, "auth")
	delete(settings, "peer-token") // a running node no longer needs it
	return settings, true
}
