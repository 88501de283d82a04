package cli

import (
	"fmt"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// refuseRepeatedFlags refuses a command line that gives two values to a flag which takes one. args are the command's own.
// Of a node's settings the last wins, so that one can be appended to a unit's or an image's command.
func refuseRepeatedFlags(cmd *cobra.Command, args []string) error {
	if cmd.Annotations[AnnotationNode] != "" || cmd.DisableFlagParsing {
		return nil
	}
	given := map[string]string{}
	return Usage(cmd.Flags().ParseAll(args, func(f *pflag.Flag, value string) error {
		first, repeated := given[f.Name]
		if _, isList := f.Value.(pflag.SliceValue); repeated && !isList && first != value {
			return fmt.Errorf("--%s is given twice, and takes one value", f.Name)
		}
		given[f.Name] = value
		return nil
	}))
}
