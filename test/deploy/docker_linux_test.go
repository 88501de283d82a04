//go:build !portable

package deploy

import (
	"debug/elf"
	"encoding/json"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/test/harness"
)

// TestDockerfile lints the Dockerfile and runs its build command.
func TestDockerfile(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	harness.InstallPackages(t, "lint")
	if out := run(t, nil, "test/deploy/lint/node_modules/.bin/dockerfile-utils", "lint", "deploy/docker/Dockerfile"); out != "" {
		t.Errorf("lint: %s", out)
	}
	dockerfile := readDeployFile(t, "docker/Dockerfile")

	out := t.TempDir()
	build := regexp.MustCompile(`(?m)^RUN (.* go build .*)$`).FindStringSubmatch(dockerfile)[1]
	run(t, []string{"VERSION=from-build-arg"}, "sh", "-c", strings.ReplaceAll(build, "/out/", out+"/"))
	binary := filepath.Join(out, "tercet")
	if version := run(t, nil, binary, "version"); !strings.Contains(version, "from-build-arg") {
		t.Errorf("version: %s", version)
	}
	f, err := elf.Open(binary)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if f.Section(".interp") != nil {
		t.Error("the binary is dynamically linked, and the image has no loader")
	}
}

func TestComposeAnnouncesAddressesThatClientsReach(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	noEngine := []string{"DOCKER_HOST=unix://" + filepath.Join(t.TempDir(), "none")}
	for _, override := range []string{"", "-f deploy/docker/compose.internal.yaml"} {
		var project struct {
			Services map[string]struct {
				Environment map[string]string
				Ports       []struct{ Published string }
			}
		}
		out := run(t, noEngine, strings.Fields("docker-compose -f deploy/docker/compose.yaml "+override+" config --format json")...)
		if err := json.Unmarshal([]byte(out), &project); err != nil || len(project.Services) != 3 {
			t.Fatalf("%v: %s", err, out)
		}
		for name, service := range project.Services {
			want := "127.0.0.1:" + service.Ports[1].Published
			if override != "" {
				want = name + ":6379"
			}
			if got := service.Environment["TERCET_VALKEY_ANNOUNCE"]; got != want {
				t.Errorf("%s announces %q, want %s", name, got, want)
			}
		}
	}
}
