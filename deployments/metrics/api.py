"""The curves of a job in the REST API."""

from rest_framework import serializers

from deployments.metrics.rules.summary import Curve, JobMetrics


class CurveSerializer(serializers.Serializer[Curve]):
    """One metric of a job."""

    name = serializers.CharField(allow_blank=True)
    axis = serializers.CharField(help_text="The unit of `positions`: step, epoch, episode or row.")
    positions = serializers.ListField(child=serializers.FloatField())
    values = serializers.ListField(child=serializers.FloatField(), help_text="The value at each position.")
    is_thinned = serializers.BooleanField(
        help_text="Whether only the extremes of each interval are included."
    )
    not_finite_since = serializers.FloatField(
        allow_null=True, help_text="The position from which all values are NaN or infinite."
    )
    description = serializers.CharField(help_text="The newest, first, lowest and highest value in words.")


class JobMetricsSerializer(serializers.Serializer[JobMetrics]):
    """The curves from the metrics files in a job's results."""

    curves = CurveSerializer(many=True)
    files = serializers.ListField(child=serializers.CharField(), help_text="The files, the newest first.")
    changed_at = serializers.DateTimeField(allow_null=True, help_text="When the newest file changed.")
    notes = serializers.ListField(
        child=serializers.CharField(), help_text="Sentences about what was left out."
    )
    is_reading = serializers.BooleanField(help_text="Whether the next request reads more of a long file.")
