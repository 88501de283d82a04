package hostsetup

import (
	"testing"

	"tercet.dev/tercet/cmd/tercet/internal/clitest"
	"tercet.dev/tercet/cmd/tercet/internal/host/systemd"
)

func TestServiceSettingsHaveTheServersPrecedence(t *testing.T) {
	file := clitest.File(t, "TERCET_DATA=/from/file\nOPTIONS=\"--zone a --data=/from/flag\"\n")
	for command, want := range map[string]string{
		"tercet server --config /etc/tercet.yaml":          "/from/file",
		"tercet server --config /etc/tercet.yaml $OPTIONS": "/from/flag",
	} {
		c, err := newServiceCommand(systemd.Status{
			Command: command, Environment: []string{"TERCET_DATA=/from/unit"}, EnvironmentFiles: []string{file, file + ".absent"},
		})
		if err != nil || c.setting("data") != want || c.setting("config") != "/etc/tercet.yaml" {
			t.Errorf("%s: %+v, %v", command, c, err)
		}
	}
}
