package clientcmd

import (
	"encoding/json"
	"errors"
	"fmt"
	"strconv"

	"github.com/spf13/pflag"

	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/wire"
)

// settingFlag is the flag of one setting. It stores its value in given, and leaves the range check to the server.
type settingFlag struct {
	setting *settings.Setting
	given   api.Settings
}

// settingFlags returns the settings that the command line will give, and a function that registers their flags.
func settingFlags(table settings.Table, zero string) (api.Settings, func(*pflag.FlagSet)) {
	given := api.Settings{}
	return given, func(flags *pflag.FlagSet) {
		for _, s := range table {
			switch {
			case s.Flag == "":
			case s.Type == settings.Bool:
				flags.VarPF(settingFlag{s, given}, s.Flag, "", s.Help).NoOptDefVal = "true"
			case s.Type == settings.Optional:
				flags.VarPF(settingFlag{s, given}, s.Flag, "", fmt.Sprintf("%s (--%s=default: %s)", s.Help, s.Flag, s.Default)).NoOptDefVal = "true"
			case s.Type == settings.Deployment || s.Type == settings.Deployments || s.Type == settings.TopicName:
				flags.Var(settingFlag{s, given}, s.Flag, s.Help)
			default:
				flags.Var(settingFlag{s, given}, s.Flag, fmt.Sprintf("%s (%s: %s)", s.Help, zero, s.Default))
			}
		}
	}
}

// Set implements pflag.Value.
func (f settingFlag) Set(text string) (err error) {
	var v settings.Value
	switch s := f.setting; {
	case s.Type == settings.Optional && text == "default":
	case s.Type.JSON == "boolean":
		f.given[s.Name], err = strconv.ParseBool(text)
		return err
	case s.Type == settings.Deployment:
		v.Names = []string{text}
	case s.Type == settings.Seconds:
		var t wholeTime
		err = t.Set(text)
		if t < 0 {
			err = errors.New("want a time that is not negative")
		}
		v.N = uint64(t)
	case s.Type.JSON == "integer":
		if v.N, err = strconv.ParseUint(text, 0, 64); err != nil {
			err = errors.New("want a whole number that is not negative")
		}
	default:
		v, err = s.ParseText(text)
	}
	f.given[f.setting.Name] = f.setting.JSON(v)
	return err
}

// String implements pflag.Value.
func (f settingFlag) String() string {
	if v, ok := f.given[f.setting.Name]; ok {
		return fmt.Sprint(v)
	}
	return ""
}

// Type implements pflag.Value.
func (f settingFlag) Type() string {
	switch f.setting.Type {
	case settings.Bool, settings.Optional:
		return "bool"
	case settings.Seconds:
		return "time"
	}
	return f.setting.Type.Syntax
}

// setSettings stores group settings, given by their JSON names, in a subscription.
func setSettings(s *wire.Subscription, given map[string]any) error {
	data, err := json.Marshal(given)
	if err != nil {
		return err
	}
	return json.Unmarshal(data, settings.Subscription(s))
}

func settingText(setting *settings.Setting, s *wire.Subscription) string {
	v := setting.Get(s)
	if v.IsZero() && setting.Type != settings.Bool && !setting.ExplicitZero {
		return "-"
	}
	return fmt.Sprint(setting.JSON(v))
}

func (a *app) warn(warnings []string) {
	for _, w := range warnings {
		a.Note("WARNING: %s", w)
	}
}

// printChangedGroup prints a group, and warns of its settings that have no effect.
func (a *app) printChangedGroup(g wire.Group, err error) error {
	a.warn(groupWarnings(&g.Settings))
	return a.printDocument(a.labelled(g, err))
}
