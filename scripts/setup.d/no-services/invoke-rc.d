#!/bin/sh
# Starts and stops nothing.
