package userfile

import (
	"cmp"
	"fmt"

	"go.yaml.in/yaml/v4"
)

// Env returns the value of a variable that must be set and not empty.
func Env(name string, getenv func(string) (string, bool)) (string, error) {
	value, ok := getenv(name)
	if !ok {
		return "", fmt.Errorf("the variable %s is not set", name)
	}
	if Trim(value) == "" {
		return "", fmt.Errorf("the variable %s is empty", name)
	}
	return Trim(value), nil
}

// expand replaces {env: NAME} with the variable's value, which is text and never parsed as YAML. It
// returns the variable's name, or "" for any other node.
func (c *checker) expand(node *yaml.Node) (name string, _ error) {
	if c.getenv == nil || node.Kind != yaml.MappingNode || len(node.Content) != 2 || node.Content[0].Value != "env" {
		return "", nil
	}
	name = resolve(node.Content[1]).Value
	if name == "" || Variable(name) != "" {
		return "", fmt.Errorf("write the variable's name alone, as in {env: %s}", cmp.Or(Variable(name), "NAME"))
	}
	value, err := Env(name, c.getenv)
	if err == nil {
		node.Kind, node.Tag, node.Style, node.Value, node.Content = yaml.ScalarNode, "!!str", yaml.TaggedStyle, value, nil
	}
	return name, err
}
