package servercmd

import (
	"github.com/spf13/pflag"

	"tercet.dev/tercet/cmd/tercet/internal/upstream"
	"tercet.dev/tercet/server/rehearsal"
)

// confineRehearsal drops the settings that a rehearsal's node may not have, and notes their names. It comes before the
// checks, because they read production's files and prepare the login to its upstream.
func (o *serverOptions) confineRehearsal(flags *pflag.FlagSet) {
	if marked, _ := rehearsal.IsMarked(o.Data); !marked { // the start reports an error
		return
	}
	before := map[string]string{}
	flags.VisitAll(func(f *pflag.Flag) { before[f.Name] = f.Value.String() })
	o.Config, o.upstream, o.login = o.ForRehearsal(), "", upstream.Options{}
	flags.VisitAll(func(f *pflag.Flag) {
		if f.Changed && f.Value.String() != before[f.Name] {
			o.ignored = append(o.ignored, f.Name)
		}
	})
}
