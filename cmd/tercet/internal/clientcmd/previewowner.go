package clientcmd

import (
	"context"
	"fmt"
	"os"
	"strings"

	"go.yaml.in/yaml/v4"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/internal/input/userfile"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/wire/preview"
)

// checkPreviewOwner returns an error if the project's manifest names a source, and a preview is known to have another.
func (a *app) checkPreviewOwner(ctx context.Context, cl *api.Client, name, file string, parts []previewPart) error {
	own, err := a.projectSource(file)
	if own == "" || err != nil {
		return cli.Usage(err)
	}
	var sources []string
	for _, p := range parts {
		if p.source != "" {
			sources = append(sources, p.source)
		}
	}
	if len(sources) == 0 { // a record can outlast the renaming of its source, so it counts last
		if sources, err = cl.PreviewSources(ctx, name); unlessOlderRelease(err) != nil {
			return err
		}
	}
	for _, source := range sources {
		_, prefix := preview.Of(source)
		if owner := strings.TrimPrefix(source, prefix); owner != own {
			return cli.WithExit(cli.ExitPrecondition, fmt.Errorf("nothing was deleted: preview %q belongs to the source %q, and this project is %q; "+
				"to delete it anyway, run the command in a directory without a manifest", name, owner, own))
		}
	}
	return nil
}

// projectSource returns the source of the named manifest, or else of the one in the working directory, or "".
func (a *app) projectSource(file string) (string, error) {
	if file != "" {
		return readSource(file, a.Getenv)
	}
	for _, file := range []string{"tercet.yaml", "tercet.yml"} {
		if _, err := os.Stat(file); err != nil {
			continue
		}
		source, err := readSource(file, a.Getenv)
		if err != nil {
			a.Note("warning: cannot check that the preview is this project's: %v", err)
		}
		return source, nil
	}
	return "", nil
}

// readSource reads only a manifest's source, since a job that cleans up lacks the variables of its other values.
func readSource(file string, getenv func(string) (string, bool)) (string, error) {
	text, err := userfile.Read(file)
	if err != nil {
		return "", err
	}
	root, err := userfile.ParseYAML(file, text)
	if root == nil {
		return "", err
	}
	var m struct {
		Source string               `yaml:"source"`
		Others map[string]yaml.Node `yaml:",inline"`
	}
	err = userfile.DecodeYAMLWithEnv(file, root, &m, getenv)
	return m.Source, err
}
