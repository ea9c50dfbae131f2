module apps

go 1.27

require sidelock.dev/go v0.0.0

replace sidelock.dev/go => ../../../clients/go
