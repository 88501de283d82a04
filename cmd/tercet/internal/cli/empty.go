package cli

import (
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

const annotationHandlesEmpty = "handles empty"

// HandlesEmpty marks flags for which the command gives an empty value a meaning, or a message, of its own.
func HandlesEmpty(flags *pflag.FlagSet, names ...string) {
	for _, name := range names {
		annotate(flags.Lookup(name), annotationHandlesEmpty, "true")
	}
}

// warnOfEmptyFlags reports the empty flags of a command line, which mostly come from unset shell variables.
// For a node, an empty flag is the way to override the environment or the configuration file.
func (a *App) warnOfEmptyFlags(cmd *cobra.Command) {
	if cmd.Annotations[AnnotationNode] != "" {
		return
	}
	cmd.Flags().Visit(func(f *pflag.Flag) {
		list, isList := f.Value.(pflag.SliceValue)
		empty := isList && len(list.GetSlice()) == 0 || f.Value.Type() == "string" && f.Value.String() == ""
		if empty && f.Annotations[annotationHandlesEmpty] == nil {
			a.Note("WARNING: --%s is empty, perhaps from an unset variable; give it a value, or leave it out", f.Name)
		}
	})
}
