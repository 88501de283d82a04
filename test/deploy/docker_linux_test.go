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
	for _, line := range []string{"USER " + imageUser + ":" + imageUser, `ENTRYPOINT ["` + entryPoint + `"]`} {
		if !strings.Contains(dockerfile, "\n"+line+"\n") {
			t.Errorf("the Dockerfile has no line %s", line)
		}
	}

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

// TestCompose starts the services that Compose renders, and restarts them on their volumes.
func TestCompose(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	noEngine := []string{"DOCKER_HOST=unix://" + filepath.Join(t.TempDir(), "none")}
	var project struct {
		Services map[string]struct {
			Command     []string
			Environment map[string]string
			Healthcheck struct{ Test []string }
		}
	}
	if err := json.Unmarshal([]byte(run(t, noEngine, "docker-compose", "-f", "deploy/docker/compose.yaml", "config", "--format", "json")), &project); err != nil {
		t.Fatal(err)
	}
	containers := newContainers(t, "n1", "n2", "n3")
	environment := func(c *container) (env []string) {
		for name, value := range project.Services[c.host].Environment {
			env = append(env, name+"="+value)
		}
		return env
	}
	via := func(host string) []string { return []string{"TERCET_SERVER=http://" + host + ":7300"} }
	restart := func() {
		for _, c := range containers {
			c.kill()
		}
		for _, c := range containers {
			c.start(environment(c), project.Services[c.host].Command)
		}
		for _, c := range containers {
			c.waitInSync(via(c.host))
			c.exec(environment(c), project.Services[c.host].Healthcheck.Test[2:]...) // after CMD and the program
		}
	}
	restart()
	containers[0].exec(via("n2"), "send", "orders", "from compose")
	restart()
	containers[0].wantMessage(via("n3"), "billing", "from compose")
}
