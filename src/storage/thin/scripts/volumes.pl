# volumes
